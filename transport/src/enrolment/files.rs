//! Files with keys and certificates, which must never be seen half written.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{PermissionsExt, fchown},
    path::Path,
};

use tempfile::NamedTempFile;

/// The mode and the owner of a new file.
#[derive(Clone, Copy, Debug)]
pub struct Access {
    /// The permission bits.
    pub mode: u32,
    /// The user and the group, unless they are those of this process.
    pub owner: Option<(u32, u32)>,
}

impl Access {
    /// For a certificate.
    pub const PUBLIC: Access = Access { mode: 0o644, owner: None };
    /// For a private key.
    pub const PRIVATE: Access = Access { mode: 0o600, owner: None };
}

/// Creates or replaces a file durably, in one step. Several processes may do so at once.
///
/// # Errors
/// The error of the system.
pub fn replace_file(path: &Path, bytes: &[u8], access: Access) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().unwrap_or(&path);

    // The file is private until it has its owner.
    let mut beside = NamedTempFile::new_in(folder)?;
    if let Some((user, group)) = access.owner {
        fchown(&beside, Some(user), Some(group))?;
    }
    beside.as_file().set_permissions(fs::Permissions::from_mode(access.mode))?;
    beside.write_all(bytes)?;
    beside.as_file().sync_all()?;

    beside.persist(&path)?;
    File::open(folder)?.sync_all()
}
