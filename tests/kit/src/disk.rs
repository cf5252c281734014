//! A small disk that a test can fill: a tmpfs.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use nix::sys::statvfs::statvfs;
use tempfile::TempDir;

/// A mounted tmpfs. Dropping it unmounts it, so first drop the processes that use it.
pub struct Disk {
    folder: TempDir,
}

impl Disk {
    /// Mounts a tmpfs of this size.
    ///
    /// # Errors
    /// If this process may not mount.
    pub fn mount(mebibytes: u32) -> Result<Disk> {
        let folder = TempDir::with_prefix("duet-disk-")?;
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "duet-test"]).arg(folder.path());
        let output = command.output().context("mount")?;
        ensure!(output.status.success(), "a tmpfs needs root: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(Disk { folder })
    }

    /// Returns a folder on the disk.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Returns the free space in bytes.
    ///
    /// # Errors
    /// If the system does not tell it.
    pub fn free(&self) -> Result<u64> {
        let stat = statvfs(self.folder.path())?;
        Ok(stat.blocks_available() * stat.fragment_size())
    }

    /// Fills the disk until at most `leave` bytes are free.
    ///
    /// # Errors
    /// If writing fails although there is space.
    pub fn fill(&self, leave: u64) -> Result<()> {
        let mut ballast = File::options().create(true).append(true).open(self.ballast())?;
        let block = vec![0_u8; 64 << 10];
        loop {
            let over = self.free()?.saturating_sub(leave).min(block.len() as u64) as usize;
            match ballast.write_all(&block[..over]) {
                Ok(()) if over == 0 => return Ok(()),
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Frees the space that [`Disk::fill`] has used.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub fn empty(&self) -> Result<()> {
        Ok(fs::remove_file(self.ballast())?)
    }

    fn ballast(&self) -> PathBuf {
        self.folder.path().join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(self.folder.path());
    }
}

fn unmount(path: &Path) {
    // A process that was just killed may still use the disk. `-l` unmounts it as soon as that has
    // ended.
    let _ = Command::new("umount").arg("-l").arg(path).output();
}
