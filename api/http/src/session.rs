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
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_client::{Age, Hlc, Namespace, SessionToken};
use duet_proto::WayInBug;
use duet_routing::{Routed, UnseenWrite};

use crate::{call::Call, idempotency, problem::Problem};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("duet-session");
pub(crate) const BEFORE: HeaderName = HeaderName::from_static("duet-before-ms");
pub(crate) const TIME: HeaderName = HeaderName::from_static("duet-time-ms");
const AGE: HeaderName = HeaderName::from_static("duet-age-ms");
/// The most tokens in the session of a request.
const TOKENS: usize = 256;

/// The session of one request.
pub(crate) struct Session {
    pub(crate) namespace: Namespace,
    /// The tokens of other namespaces. They return unchanged, so one cookie can serve several.
    foreign: Vec<String>,
}

/// The contents of the header.
#[derive(Default)]
struct SessionText {
    /// The tokens of earlier answers.
    tokens: Vec<SessionToken>,
    /// The highest time in an `after.TIME`.
    after_ms: Option<u64>,
    /// Each `put.TIME.KEY.NAMESPACE` and `add.TIME.KEY.NAMESPACE` of this namespace.
    unanswered: Vec<(UnseenWrite, u64)>,
    /// Those of other namespaces.
    foreign: Vec<String>,
}

impl Session {
    /// Continues the session of a request, beside that of the user's client.
    pub(crate) fn of(call: &Call, shared: &Namespace) -> Result<Session, Problem> {
        let text = call.header(&HEADER)?.filter(|_| !WayInBug::HttpForgetsSessions.is_planted());
        let parsed = parse(&text.unwrap_or_default(), shared.name().as_str());
        let SessionText { mut tokens, after_ms, unanswered, mut foreign } = parsed.ok_or_else(|| {
            let fault = format!("is damaged, or has more than {TOKENS} tokens");
            Problem::invalid(format!("the text of the session (Duet-Session) {fault}; begin a new session"))
        })?;

        let node = call.node();
        if let Some(node) = node {
            let is_foreign =
                |token: &mut SessionToken| node.name_of(token.namespace()).is_some_and(|name| name != *shared.name());
            foreign.extend(tokens.extract_if(.., is_foreign).map(|token| token.to_string()));
            tokens.retain(|token| !node.is_deleted(token.namespace()));
        }

        let mut handle = shared.routing().separate_session(&tokens).track_age();
        if let Some(before) = call.header(&BEFORE)?.filter(|_| !WayInBug::HttpStampsLate.is_planted()) {
            let before_ms = before.parse().ok().filter(|ms| *ms < Hlc::MAX.millis());
            let wrong = || Problem::invalid("the header Duet-Before-Ms must be a time in milliseconds since 1970");
            handle.stamp_before = Hlc::from_millis(before_ms.ok_or_else(wrong)?);
        }
        if let Some((after_ms, node)) = after_ms.zip(node) {
            handle.write_after(after_ms, node.now_ms());
        }
        for (write, before_ms) in unanswered {
            handle.note_unanswered(write, before_ms);
        }
        Ok(Session { namespace: handle.into(), foreign })
    }

    /// Adds the session to an answer. After an error, it tells the next write of one that may still run. Returns `false` if
    /// the client has not learned the namespace, because all nodes would ignore its token.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) -> bool {
        let handle = self.namespace.routing();
        let Some(position) = handle.position() else { return false };
        let mut text = handle.session_token().to_string();
        text.extend(self.foreign.iter().map(|token| format!(",{token}")));
        headers.extend(HeaderValue::from_str(&text).map(|text| (HEADER, text)));
        idempotency::add_position(headers, position);

        let age = self.namespace.age();
        if age != Age::Current {
            headers.insert(AGE, age.millis().map_or(HeaderValue::from_static("unknown"), HeaderValue::from));
        }
        true
    }
}

fn parse(text: &str, namespace: &str) -> Option<SessionText> {
    let time = |text: &str| text.parse().ok().filter(|ms| *ms < Hlc::MAX.millis() / 2);
    let mut session = SessionText::default();
    for token in text.split(',').map(str::trim).filter(|token| !token.is_empty()) {
        match Vec::from_iter(token.splitn(4, '.'))[..] {
            ["after", ms] => session.after_ms = session.after_ms.max(Some(time(ms)?)),
            [kind @ ("put" | "add"), ms, key, name] if name == namespace => {
                let key = URL_SAFE_NO_PAD.decode(key.trim_end_matches('=')).ok()?;
                session.unanswered.push((UnseenWrite::in_text(&key, kind == "add"), time(ms)?));
            }
            ["put" | "add", _, _, _] => session.foreign.push(token.into()),
            _ if session.tokens.len() < TOKENS => session.tokens.push(token.parse().ok()?),
            _ => return None,
        }
    }
    Some(session)
}
