//! What a command would destroy, as sentences for [`duet_command::prompt::accept`].

use duet_client::{Client, Namespace};
use duet_command::{
    entries::Listing,
    failure::Failure,
    output::{count, counted, span},
};
use duet_proto::{KeyRange, Mode, NamespaceName, Retention};
use duet_report::past;
use duet_routing::Routed;
use futures::future::join_all;

/// The number of keys that are counted for a question.
const COUNTED: u32 = 1000;

/// Describes the keys of a range, unless it has none.
pub(super) async fn of_range(namespace: &Namespace, range: &KeyRange) -> Result<Option<String>, Failure> {
    let mut listing = Listing::new(namespace, range.clone(), COUNTED, true);
    let mut keys = 0;
    while keys <= COUNTED && listing.next().await?.is_some() {
        keys += 1;
    }
    let name = namespace.name();
    Ok(match keys {
        0 => None,
        1..=COUNTED => Some(format!("this deletes {} in {name}", counted(keys.into(), "key"))),
        _ => Some(format!("this deletes more than {} keys in {name}", count(COUNTED.into()))),
    })
}

/// Describes the earlier values that a new retention would delete. `None` keeps no history.
pub(super) async fn of_retention(
    client: &Client,
    name: &NamespaceName,
    new: Option<Retention>,
) -> Result<Option<String>, Failure> {
    let Some(old) = present_history(client, name).await? else { return Ok(None) };
    let effect = match (old, new) {
        (Retention::Millis(old), Some(Retention::Millis(new))) if new >= old => return Ok(None),
        (Retention::Revisions(old), Some(Retention::Revisions(new))) if new >= old => return Ok(None),
        (_, Some(new)) => format!("all but {} of it is deleted", length(new)),
        (_, None) => "all of it is deleted".to_owned(),
    };
    Ok(Some(format!("{name} has a history of up to {}, and {effect}", length(old))))
}

/// Describes the earlier values that a compaction would delete.
pub(super) async fn of_compaction(
    client: &Client,
    name: &NamespaceName,
    revision: u64,
) -> Result<Option<String>, Failure> {
    let history = present_history(client, name).await?;
    Ok(history.map(|_| format!("the values that {name} had before revision {revision} cannot be read again")))
}

/// Describes the writes that silent replicas can still acknowledge after their namespace is deleted.
pub(super) async fn of_silent_replicas(client: &Client, name: &NamespaceName) -> Option<String> {
    // The deletion itself reports a namespace that cannot be read.
    let admin = client.admin();
    let info = admin.namespace(name.as_str()).await.ok()?;
    if info.mode == Mode::Strong && admin.settings(name.as_str()).await.is_ok_and(|settings| !settings.deferred) {
        return None;
    }

    let reports = join_all(info.members.iter().map(|node| client.routing().report(*node))).await;
    let answers = info.members.iter().zip(reports);
    let silent = answers.filter(|(_, report)| report.as_ref().is_err_and(|error| !error.is_denied()));
    let silent = Vec::from_iter(silent.map(|(node, _)| *node));
    (!silent.is_empty()).then(|| {
        format!(
            "there is no answer from {}. Until the link returns, clients there can still write to {name}, and those \
             writes will be deleted, too",
            past::nodes(&silent)
        )
    })
}

/// Returns the length of a history in words.
pub(super) fn length(retention: Retention) -> String {
    match retention {
        Retention::Revisions(revisions) => counted(revisions, "revision"),
        Retention::Millis(ms) => span(ms),
    }
}

/// Returns the retention of a namespace that has a history now. An eventual namespace has only the setting.
async fn present_history(client: &Client, name: &NamespaceName) -> Result<Option<Retention>, Failure> {
    let admin = client.admin();
    if admin.namespace(name.as_str()).await?.mode == Mode::Eventual {
        return Ok(None);
    }
    Ok(admin.history(name.as_str()).await?)
}
