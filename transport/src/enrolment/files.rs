//! Files with keys and certificates, which must never be seen half written.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown},
    path::Path,
};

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
    let beside = path.with_added_extension(format!("{:08x}", rand::random::<u32>()));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&beside)?;
    let mut complete = || {
        if let Some((user, group)) = access.owner {
            fchown(&file, Some(user), Some(group))?;
        }
        file.set_permissions(fs::Permissions::from_mode(access.mode))?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&beside, &path)
    };
    complete().inspect_err(|_| drop(fs::remove_file(&beside)))?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}
