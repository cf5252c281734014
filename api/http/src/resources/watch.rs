//! Watches, as server-sent events. The id of an event is a cursor, with which any node continues.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, header},
    response::IntoResponse,
};
use duet_client::{Age, Changes, Error, Event, Mode, Namespace, WatchCursor};
use duet_routing::Routed;
use tokio::time::timeout;

use crate::{
    answer::{Answer, Row, expires_ms},
    call::Call,
    problem::Problem,
    users::Users,
    values::Text,
};

/// The cluster confirms a watch every 20 seconds. After this time without that, the client should ask another node.
const SILENCE: Duration = Duration::from_secs(30);

/// An open watch, and the last cursor that its client has got.
struct Events {
    changes: Changes,
    namespace: Namespace,
    sent: Option<WatchCursor>,
    users: Arc<Users>,
    /// The headers with the password or the token of the client.
    headers: HeaderMap,
}

pub(crate) async fn follow(call: &Call) -> Answer {
    let mut watch = call.namespace()?.watch(call.range()?).with_types().with_progress();
    if call.flag("previous")? {
        watch = watch.with_previous();
    }
    if call.flag("present")? {
        watch = watch.with_present().restarting();
    }
    let id = call.header(&HeaderName::from_static("last-event-id"))?.filter(|id| !id.is_empty());
    let sent = id.map(|id| id.parse::<WatchCursor>()).transpose();
    let sent = sent.map_err(|_| Problem::invalid("the header Last-Event-ID must be the id of an event"))?;
    if let Some(cursor) = sent.clone() {
        watch = watch.after(cursor);
    }
    let events = Events {
        changes: watch.start().await?,
        namespace: call.namespace()?.clone(),
        sent,
        users: call.users.clone(),
        headers: call.headers.clone(),
    };
    let texts = futures::stream::unfold(Some(events), |events| async move {
        let mut events = events?;
        Some(match events.next().await? {
            Ok(text) => (Ok::<_, Infallible>(text), Some(events)),
            Err(problem) => (Ok(format!("event: problem\ndata: {}\n\n", problem.document())), None),
        })
    });
    // By default, nginx collects an answer before it passes it on.
    let unbuffered = (HeaderName::from_static("x-accel-buffering"), "no");
    Ok(([(header::CONTENT_TYPE, "text/event-stream"), unbuffered], Body::from_stream(texts)).into_response())
}

impl Events {
    async fn next(&mut self) -> Option<Result<String, Problem>> {
        let silent = |_| {
            Some(Err(Error::TimedOut {
                after_ms: SILENCE.as_millis() as u64,
                why: "this node gets no changes".into(),
            }
            .into()))
        };
        let event = timeout(SILENCE, self.changes.next()).await.unwrap_or_else(silent)?;
        // A watch must not outlast its password or token.
        Some(self.users.user(&self.headers).await.and_then(|_| Ok(self.text(event?))))
    }

    /// Returns an event. Of those that have arrived together, only the last one has an id.
    fn text(&mut self, event: Event) -> String {
        let cursor = self.changes.cursor().filter(|now| event == Event::Progress || self.sent.as_ref() != Some(now));
        let (name, row) = describe(&self.namespace, event);
        // JSON escapes the line ends of keys and values.
        let data = row.and_then(|row| serde_json::to_string(&row).ok());
        let mut text = format!("event: {name}\ndata: {}\n", data.as_deref().unwrap_or("{}"));
        if self.changes.age() != Age::Current {
            text += &format!("age: {}\n", self.changes.age().millis().map_or("unknown".into(), |ms| ms.to_string()));
        }
        if let Some(cursor) = cursor {
            if self.namespace.routing().position().is_some_and(|position| position.mode == Mode::Eventual) {
                text += &format!("session: {}\n", self.namespace.session_token());
            }
            text += &format!("id: {}\n", self.sent.insert(cursor));
        }
        text + "\n"
    }
}

/// Returns the name and the data of an event.
fn describe(namespace: &Namespace, event: Event) -> (&'static str, Option<Row>) {
    let name = |exists| if exists { "put" } else { "delete" };
    let (name, revision, row) = match event {
        Event::Present(entry) => ("present", 0, Row::plain(namespace, entry.key, Some(entry.value), entry.stamp)),
        Event::PresentItem(item) => ("present", 0, Row::item(namespace, item)),
        Event::Changed(change) => (
            name(change.value.is_some()),
            change.revision,
            Row {
                previous: change.previous.map(Text),
                expired: change.expired.then_some(true),
                expires_ms: expires_ms(change.attributes),
                ..Row::plain(namespace, change.key, change.value, change.stamp)
            },
        ),
        Event::ElementChanged(change) => (
            name(change.value.is_some()),
            change.revision,
            Row::element(namespace, change.element, change.value, change.stamp),
        ),
        Event::Cleared(cleared) => ("cleared", cleared.revision, Row { key: Text(cleared.key), ..Row::default() }),
        Event::Complete => return ("complete", None),
        Event::Restarted => return ("restarted", None),
        _ => return ("progress", None),
    };
    (name, Some(Row { revision: (revision > 0).then(|| revision.to_string()), ..row }))
}
