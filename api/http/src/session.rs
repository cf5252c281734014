//! The headers with which a client keeps its session.
//!
//! A proxy or a paused node can deliver a write long after its client has given it up. So the client itself sets the
//! [window](duet_proto::StampWindow) of the stamp, in the time that the answers tell it:
//!
//! ```text
//!   put old, Duet-Before-Ms: 900    ──► no answer             stamped before 900, or never
//!   put new, Duet-Session: after.900 ──► waits until 900       stamped after 900
//! ```

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use duet_client::{Age, Hlc, Namespace, SessionToken};
use duet_proto::WayInBug;
use duet_routing::Routed;

use crate::{call::Call, idempotency, problem::Problem};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("duet-session");
pub(crate) const BEFORE: HeaderName = HeaderName::from_static("duet-before-ms");
pub(crate) const TIME: HeaderName = HeaderName::from_static("duet-time-ms");
const AGE: HeaderName = HeaderName::from_static("duet-age-ms");
/// The most tokens in the session of a request.
const TOKENS: usize = 256;
/// An abandoned write matters for this long after its time, in milliseconds. Then all clocks have passed it.
const MEMORY_MS: u64 = 60_000;

/// The session of one request.
pub(crate) struct Session {
    pub(crate) namespace: Namespace,
    /// The tokens of other namespaces. They return unchanged, so one cookie can serve several.
    foreign: Vec<SessionToken>,
}

impl Session {
    /// Continues the session of a request, beside that of the user's client.
    pub(crate) fn of(call: &Call, shared: &Namespace) -> Result<Session, Problem> {
        let text = call.header(&HEADER)?.filter(|_| !WayInBug::HttpForgetsSessions.is_planted());
        let (mut tokens, after_ms) = parse(&text.unwrap_or_default()).ok_or_else(|| {
            Problem::invalid(format!("the text of the session (Duet-Session) is damaged, or has more than {TOKENS} tokens; begin a new session"))
        })?;

        let node = call.users.authenticator.node();
        let mut foreign = Vec::new();
        if let Some(node) = node {
            let is_foreign =
                |token: &mut SessionToken| node.name_of(token.namespace()).is_some_and(|name| name != *shared.name());
            foreign.extend(tokens.extract_if(.., is_foreign));
            tokens.retain(|token| !node.is_deleted(token.namespace()));
        }

        let mut handle = shared.routing().separate_session(&tokens).track_age();
        if let Some(before) = call.header(&BEFORE)?.filter(|_| !WayInBug::HttpStampsLate.is_planted()) {
            let before_ms = before.parse().ok().filter(|ms| *ms < Hlc::MAX.millis());
            let wrong = || Problem::invalid("the header Duet-Before-Ms must be a time in milliseconds since 1970");
            handle.stamp_before = Hlc::from_millis(before_ms.ok_or_else(wrong)?);
        }
        if let Some((after_ms, node)) = after_ms.zip(node) {
            let now_ms = node.now_ms();
            if after_ms.saturating_add(MEMORY_MS) > now_ms {
                handle.write_after(after_ms, now_ms);
            }
        }
        Ok(Session { namespace: handle.into(), foreign })
    }

    /// Adds the session to an answer. After an error, it tells the next write of one that may still run. Returns `false` if
    /// the client has not learned the namespace, because all nodes would ignore its token.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) -> bool {
        let Some(position) = self.namespace.routing().position() else { return false };
        let mut text = self.namespace.session_token().to_string();
        text.extend(self.foreign.iter().map(|token| format!(",{token}")));
        headers.extend(text.try_into().map(|text| (HEADER, text)));
        headers.extend(idempotency::position_header(position));

        let age = self.namespace.age();
        if age != Age::Current {
            headers.insert(AGE, age.millis().map_or(HeaderValue::from_static("unknown"), HeaderValue::from));
        }
        true
    }
}

/// Returns the tokens of earlier answers, and the highest time in an `after.TIME`.
fn parse(text: &str) -> Option<(Vec<SessionToken>, Option<u64>)> {
    let mut tokens = Vec::new();
    let mut after_ms = None;
    for token in text.split(',').map(str::trim).filter(|token| !token.is_empty()) {
        match token.strip_prefix("after.") {
            Some(time) => after_ms = after_ms.max(Some(time.parse().ok().filter(|ms| *ms < Hlc::MAX.millis() / 2)?)),
            None if tokens.len() < TOKENS => tokens.push(token.parse().ok()?),
            None => return None,
        }
    }
    Some((tokens, after_ms))
}
