//! What is known of a data directory without opening its store: whether it must have one, and whether the cluster has refused it.
//!
//! An empty directory may be that of a new node, or the mount point of a missing volume. A founder would begin an empty cluster
//! there, which calls itself healthy. So a node leaves a *mark* outside the directory, and refuses an empty one from then on.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use duet_command::files::quoted;
use duet_proto::{NodeId, enrolment::replace_steps};
use duet_store::StoreError;
use duet_transport::enrolment::{Access, replace_file};

use crate::{config::Resolved, daemon::CheckError};

/// The file in a refused directory. It has the reason.
const REFUSED: &str = "refused.txt";
/// The beginning of the name of a folder with the store of an earlier node.
const SET_ASIDE: &str = "node-";

/// Returns whether a data directory has a store, or may have one that this user cannot see.
pub(crate) fn has_store(data_dir: &Path) -> bool {
    data_dir.join("db/CURRENT").try_exists().unwrap_or(true)
}

/// Checks that a node may start with its data directory.
pub(crate) fn check(config: &Resolved) -> Result<(), CheckError> {
    let Resolved { data_dir, node, .. } = config;
    if data_dir.exists() && !data_dir.is_dir() {
        return Err(CheckError::NoDirectory { path: data_dir.clone() });
    }
    let mark = mark(config).filter(|mark| is_marked(mark, config));
    if has_store(data_dir) || !config.needs_store && mark.is_none() {
        return Ok(());
    }

    let anew = match mark {
        Some(mark) => format!("To begin an empty cluster, delete {}", quoted(&mark)),
        None => "If no other node is left, restore a snapshot into a new cluster".into(),
    };
    let advice = format!("If the disk is lost, {}. {anew}", replace_steps(*node, config.renewal.is_on));
    Err(CheckError::NoStore { path: data_dir.clone(), node: *node, advice })
}

/// Notes that the node has started with its store.
pub(crate) fn note_start(config: &Resolved) {
    // The operator has put the real store back.
    fs::remove_file(config.data_dir.join(REFUSED)).ok();

    let Some(mark) = mark(config).filter(|mark| !is_marked(mark, config)) else { return };
    if let Err(error) = replace_file(&mark, text_of_mark(config).as_bytes(), Access::PUBLIC) {
        tracing::warn!(
            path = %mark.display(), %error,
            "cannot note that this node has a store; set `empty_data_dir = \"refuse\"`, so that it never starts without its disk"
        );
    }
}

/// Returns the path of the mark, unless the configuration makes one needless. The unit has a second state directory for it.
fn mark(config: &Resolved) -> Option<PathBuf> {
    let of_unit = env::var_os("STATE_DIRECTORY").and_then(|all| env::split_paths(&all).nth(1));
    let beside_file = || Some(config.file.as_ref()?.with_added_extension("has-store"));
    of_unit.map(|folder| folder.join("has-store")).or_else(beside_file).filter(|_| !config.needs_store)
}

fn is_marked(mark: &Path, config: &Resolved) -> bool {
    fs::read_to_string(mark).is_ok_and(|text| text == text_of_mark(config))
}

/// A successor on the same machine has another id, so the mark does not concern it.
fn text_of_mark(config: &Resolved) -> String {
    format!("node {} of cluster {}\n", config.node, config.cluster)
}

/// Leaves the reason for a refusal in the directory, and returns it with the way to the node's unsent writes.
pub(crate) fn note_refusal(config: &Resolved, error: &StoreError) -> String {
    let options = config.file.as_ref().map_or("OPTIONS".into(), |file| format!("--config {}", quoted(file)));
    // The cluster may have revoked the administrator's key on this machine, too.
    let file = format!("node-{}.duet", config.node);
    let text = format!(
        "{error}. To list the writes that only this disk has, first run `duetd {options} --dump >{file}`, and then, as an \
         administrator, `duet recover --compare {file}`. If no majority is left, `duet recover --help` comes before that"
    );
    // The store has the refusal, too. Without this file, the operator must move the store away.
    fs::write(config.data_dir.join(REFUSED), format!("{text}\n")).ok();
    text
}

/// Returns whether the last start from this directory has ended with a refusal.
pub(crate) fn is_refused(data_dir: &Path) -> bool {
    data_dir.join(REFUSED).exists()
}

/// Moves the files of a node into a folder below its data directory, which may be a mount point. Returns that folder.
pub(crate) fn set_aside(data_dir: &Path, node: NodeId) -> io::Result<PathBuf> {
    let folder = data_dir.join(format!("{SET_ASIDE}{node}"));
    fs::create_dir_all(&folder)?;

    let mut names = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(SET_ASIDE.as_bytes()));
    // After an interruption, the directory must still look like that of the earlier node.
    names.sort_by_key(|name| (name == REFUSED, name == "db"));
    names.iter().try_for_each(|name| fs::rename(data_dir.join(name), folder.join(name)))?;
    fs::File::open(data_dir)?.sync_all()?;
    Ok(folder)
}
