//! The earlier values of a strong namespace.

use std::time::{Duration, UNIX_EPOCH};

use duet_client::{ClientError, Error, KeyRange, Mode, Retention, limits};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::lists;
use crate::{
    answer::{Answer, Row, document, done, first},
    call::Call,
    problem::Problem,
};

/// The values of a page by default, and at most. Each takes a request to a member.
const VERSIONS: u32 = 20;
const MOST_VERSIONS: u32 = 100;

/// The values of a key since it was last created.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Versions {
    entries: Vec<Row>,
    /// The cursor of the next page, or null at the end. It is a revision.
    next: Option<String>,
    /// Whether the list ends because the namespace has not kept earlier values.
    compacted: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Revision {
    revision: String,
}

/// The length of a history, as a time or as a number of revisions. Without either, the namespace keeps none.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Retention)]
pub(crate) struct Kept {
    ms: Option<u64>,
    revisions: Option<u64>,
}

pub(crate) async fn versions(call: &Call) -> Answer {
    let namespace = call.namespace()?;
    let key = call.key()?;
    let limit = lists::limit(call, VERSIONS)?.min(MOST_VERSIONS);
    let mut page = Versions::default();
    let mut bytes = 0;
    let mut revision = call.parsed::<u64>("cursor")?;
    while page.entries.len() < limit as usize && bytes < limits::SCAN_BYTES as usize {
        let read = revision.map_or(namespace.clone(), |revision| namespace.at(revision)).batch().get(key.clone());
        let found = match read.run().await {
            Err(ClientError::Cluster(Error::Compacted { .. } | Error::Unsupported { .. })) => {
                return document(Versions { compacted: true, ..page });
            }
            result => first(result?.results.first()),
        };
        let Some((entry, known)) = found else {
            // An empty list would say that a counter has never had a value.
            let typed = namespace.list(KeyRange::key(key.clone())).with_types();
            if revision.is_none() && typed.total().await? > 0 {
                let why =
                    "only plain keys have a list of versions; read a counter, a set or a map as of a revision".into();
                return Err(Error::Unsupported { mode: Mode::Strong, why }.into());
            }
            return document(page);
        };
        bytes += entry.key.len() + entry.value.len();
        page.entries.push(Row {
            revision: known.revisions.map(|it| it.changed.to_string()),
            ..Row::plain(call.namespace()?, entry.key, Some(entry.value), entry.stamp)
        });
        revision = match known.revisions {
            Some(known) if known.created < known.changed => Some(known.changed - 1),
            known => return document(Versions { compacted: known.is_none(), ..page }),
        };
    }
    document(Versions { next: revision.map(|revision| revision.to_string()), ..page })
}

pub(crate) async fn revision(call: &Call) -> Answer {
    let namespace = call.namespace()?;
    let revision = match call.parsed("time_ms")? {
        Some(time_ms) => namespace.revision_at(UNIX_EPOCH + Duration::from_millis(time_ms)).await?,
        None => namespace.revision().await?,
    };
    document(Revision { revision: revision.to_string() })
}

pub(crate) async fn retention(call: &Call) -> Answer {
    document(match call.admin()?.or_local().history(call.name()).await? {
        Some(Retention::Millis(ms)) => Kept { ms: Some(ms), revisions: None },
        Some(Retention::Revisions(count)) => Kept { ms: None, revisions: Some(count) },
        None => Kept::default(),
    })
}

pub(crate) async fn keep(call: &Call) -> Answer {
    let retention = match call.body.json()? {
        Kept { ms: Some(_), revisions: Some(_) } => {
            return Err(Problem::invalid("give either ms or revisions, not both"));
        }
        Kept { ms, revisions } => ms.map(Retention::Millis).or(revisions.map(Retention::Revisions)),
    };
    call.admin()?.set_history(call.name(), retention).await?;
    done()
}
