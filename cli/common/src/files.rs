//! Files that commands write, and their names in a shell.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
};

use crate::failure::{Failure, about};

/// Writes a file beside its place, syncs it, and puts it there in one step.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    let beside = PathBuf::from(beside);
    let mut file = fs::File::create(&beside).map_err(about(&beside))?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(about(&beside))?;
    fs::rename(&beside, path).map_err(about(path))
}

/// A path as a shell reads it.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|c| c.is_alphanumeric() || "/._-+=:@,".contains(c)) {
        return text;
    }
    format!("'{}'", text.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_survive_a_shell() {
        assert_eq!(quoted(Path::new("/tmp/a.b")), "/tmp/a.b");
        assert_eq!(quoted(Path::new("/tmp/it's here")), "'/tmp/it'\\''s here'");
    }
}
