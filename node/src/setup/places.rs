//! The folders and files of a node that `init` or `join` sets up.

use std::{
    env,
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, lchown},
    path::{Path, PathBuf, absolute},
};

use duet_command::{
    failure::{Failure, about},
    files::quoted,
    invitation::PendingKey,
};
use duet_proto::enrolment::Certified;
use duet_store::rocks::{RocksOptions, RocksStore};
use duet_transport::{
    Calendar,
    enrolment::{Access, authorities, replace_file},
};

use super::{args::Options, draft::Draft, failed};
use crate::{
    config::{self, Resolved},
    daemon,
};

/// The folder of the configuration that the systemd unit reads.
const SYSTEM_FOLDER: &str = "/etc/duet";
/// A copy of the authorities for all users, who cannot enter that folder.
const PUBLIC_AUTHORITY: &str = "/etc/duet-ca.pem";

/// The places of one node. No other command sets it up while this value exists.
pub(super) struct Places {
    folder: PathBuf,
    /// The data directory, unless an option or an earlier configuration names another.
    pub(super) usual_data_dir: PathBuf,
    /// The user and the group of the daemon, unless they are the caller's.
    pub(super) owner: Option<(u32, u32)>,
    _lock: File,
}

impl Places {
    pub(super) fn find(options: &Options) -> Result<Places, Failure> {
        let (folder, usual_data_dir) = match &options.dir {
            Some(dir) => (absolute(dir)?, "data".into()),
            None if daemon::is_root() => (SYSTEM_FOLDER.into(), daemon::STATE_DIRECTORY.into()),
            None => (of_user("XDG_CONFIG_HOME", ".config")?, of_user("XDG_DATA_HOME", ".local/share")?.join("data")),
        };
        let owner = daemon::package_user().filter(|_| options.dir.is_none() && daemon::is_root());

        let lock = fs::create_dir_all(&folder).and_then(|()| File::open(&folder)).map_err(about(&folder))?;
        lock.lock().map_err(about(&folder))?;
        Ok(Places { folder, usual_data_dir, owner, _lock: lock })
    }

    pub(super) fn config(&self) -> PathBuf {
        self.folder.join("duetd.toml")
    }

    /// Returns the folder of the keys. The daemon may write there.
    pub(super) fn pki(&self) -> PathBuf {
        self.folder.join("pki")
    }

    /// Returns all paths of a node, for a message.
    pub(super) fn all(&self, config: &Resolved) -> String {
        [&self.config(), &self.pki(), &config.data_dir].map(|path| quoted(path)).join(" ")
    }

    /// Returns the text and the meaning of the configuration. The example of a package counts as none.
    pub(super) fn read_config(&self) -> Result<Option<(String, Resolved)>, Failure> {
        let path = self.config();
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(about(&path))?,
        };
        let config = Resolved::of_file(&path, &text).map_err(failed)?;
        // The example of an earlier release has other comments.
        let is_example = text.parse::<toml::Table>() == config::example().parse() && !config.tls.cert.exists();
        Ok((!is_example).then_some((text, config)))
    }

    /// Refuses to overwrite keys of which no configuration tells.
    pub(super) fn check_no_keys(&self) -> Result<(), Failure> {
        match ["ca.key", "node.key"].map(|name| self.pki().join(name)).into_iter().find(|path| path.exists()) {
            Some(path) => {
                Err(failed(format!("{} is left from an earlier node; move its folder away", path.display())))
            }
            None => Ok(()),
        }
    }

    pub(super) fn create_folders(&self, config: &Resolved) -> Result<(), Failure> {
        for folder in [&self.pki(), &config.data_dir] {
            let create = || {
                // The daemon's user must be able to pass the folders above.
                folder.parent().map_or(Ok(()), fs::create_dir_all)?;
                DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
                nix::unistd::access(folder, nix::unistd::AccessFlags::W_OK)?;
                self.hand_over(&folder.canonicalize()?)
            };
            create().map_err(about(folder))?;
        }
        Ok(())
    }

    /// Writes all files of a node, and the configuration last.
    pub(super) fn install(&self, draft: &Draft, certified: &Certified, key: PendingKey) -> Result<(), Failure> {
        let Resolved { tls, renewal, data_dir, .. } = &draft.resolved;
        self.write(&tls.ca, &certified.authorities, Access::PUBLIC)?;
        self.write(&tls.key, &key.key.pem(), Access::PRIVATE)?;
        self.write(&tls.cert, &certified.certificate, Access::PUBLIC)?;
        if let Some((path, authority_key)) = renewal.authority_key.as_ref().zip(certified.authority_key.as_ref()) {
            self.write(path, &authority_key.0, Access::PRIVATE)?;
        }

        drop(RocksStore::open(data_dir, &RocksOptions::default()).map_err(failed)?);
        self.hand_over_store(data_dir).map_err(about(data_dir))?;

        let path = self.config();
        if let Some((text, earlier)) = self.read_config()? {
            let copy = path.with_added_extension(format!("node-{}", earlier.node));
            replace_file(&copy, text.as_bytes(), Access::PUBLIC).map_err(about(&copy))?;
        }
        replace_file(&path, draft.text().as_bytes(), Access::PUBLIC).map_err(about(&path))?;
        key.finish()
    }

    /// Returns a file with the authorities that the users of this machine can read.
    pub(super) fn publish_authority(&self, config: &Resolved) -> Result<PathBuf, Failure> {
        if self.owner.is_none() {
            return Ok(config.tls.ca.clone());
        }
        // The operator's file may contain a key, too.
        let tls = daemon::certificates(config, Calendar::default()).map_err(failed)?;
        let path = Path::new(PUBLIC_AUTHORITY);
        replace_file(path, authorities(&tls).as_bytes(), Access::PUBLIC).map_err(about(path))?;
        Ok(path.into())
    }

    /// Erases the authority's key that a clone has got with its disk.
    pub(super) fn erase_authority_key(&self) -> Result<(), Failure> {
        let path = self.pki().join("ca.key");
        if path.exists() { fs::remove_file(&path).map_err(about(&path)) } else { Ok(()) }
    }

    /// Writes a file that belongs to the daemon.
    pub(super) fn write(&self, path: &Path, text: &str, access: Access) -> Result<(), Failure> {
        replace_file(path, text.as_bytes(), Access { owner: self.owner, ..access }).map_err(about(path))
    }

    /// Gives the daemon the files of a new store, and nothing else that its folder has.
    fn hand_over_store(&self, data_dir: &Path) -> io::Result<()> {
        for file in fs::read_dir(data_dir.join("db"))? {
            self.hand_over(&file?.path())?;
        }
        ["db", "synced"].into_iter().try_for_each(|name| self.hand_over(&data_dir.join(name)))
    }

    fn hand_over(&self, path: &Path) -> io::Result<()> {
        self.owner.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))
    }
}

fn of_user(variable: &str, usual: &str) -> Result<PathBuf, Failure> {
    let chosen = env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = chosen.or_else(|| Some(env::home_dir()?.join(usual)));
    Ok(base.ok_or_else(|| failed("this user has no home directory; name a folder with --dir"))?.join("duet"))
}
