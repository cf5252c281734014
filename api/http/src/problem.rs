//! Errors, as the problem details of RFC 9457.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use duet_client::{Class, ClientError, Error, Ticket};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{answer::document, resources::deferred::Deferred};

/// The longest explanation, in bytes. It can quote the request.
const DETAIL_BYTES: usize = 2000;

/// The reason why a request has no result: it has failed, or its write was deferred.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    code: &'static str,
    class: Class,
    detail: String,
    /// The ticket of a deferred write. The answer is then no error.
    ticket: Option<Ticket>,
    state: Option<&'static str>,
}

/// An error, as in RFC 9457.
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct Details {
    title: &'static str,
    status: u16,
    detail: String,
    /// A name for programs, such as `no_quorum`.
    code: &'static str,
    /// `retry`, `caller`, `fatal`, or `unknown` if the write may have run.
    #[schema(value_type = String)]
    class: Class,
    /// For a ticket that has left the list: `booked` or `dismissed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
}

impl Problem {
    pub(crate) fn code(&self) -> &'static str {
        self.code
    }

    /// Returns an error of a request that is wrong.
    pub(crate) fn new(status: StatusCode, code: &'static str, detail: impl ToString) -> Problem {
        Problem { status, code, class: Class::Caller, detail: detail.to_string(), ticket: None, state: None }
    }

    /// Ends a handler whose write was deferred, so that it cannot answer as if the write had run.
    pub(crate) fn deferred(ticket: Ticket) -> Problem {
        Problem { ticket: Some(ticket), ..Problem::new(StatusCode::ACCEPTED, "deferred", ticket) }
    }

    /// Adds the fate of a ticket.
    pub(crate) fn with_state(self, state: Option<&'static str>) -> Problem {
        Problem { state, ..self }
    }

    pub(crate) fn invalid(detail: impl ToString) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid_request", detail)
    }

    pub(crate) fn not_found(what: &str) -> Problem {
        Problem::new(StatusCode::NOT_FOUND, "not_found", format!("there is no such {what}"))
    }

    /// Returns an error after which another node, or a later request, may succeed.
    pub(crate) fn passing(code: &'static str, detail: impl ToString) -> Problem {
        Problem { class: Class::Retry, ..Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, detail) }
    }

    pub(crate) fn unexpected() -> Problem {
        Error::OutcomeUnknown { why: "a member has sent an answer of another kind".into() }.into()
    }

    pub(crate) fn document(&self) -> String {
        let &Problem { status, code, class, ref detail, state, .. } = self;
        let detail = detail[..detail.floor_char_boundary(DETAIL_BYTES)].to_owned();
        let title = status.canonical_reason().unwrap_or_default();
        serde_json::to_string(&Details { title, status: status.as_u16(), detail, code, class, state })
            .unwrap_or_default()
    }
}

impl<E: Into<ClientError>> From<E> for Problem {
    fn from(error: E) -> Problem {
        let error = error.into();
        let status = match (error.cluster(), error.class()) {
            (_, Class::Unknown) => StatusCode::GATEWAY_TIMEOUT,
            (Some(Error::QuotaExceeded { .. }), Class::Retry) => StatusCode::TOO_MANY_REQUESTS,
            (_, Class::Retry) => StatusCode::SERVICE_UNAVAILABLE,
            (Some(Error::DiskFull { .. }), _) => StatusCode::INSUFFICIENT_STORAGE,
            (Some(Error::NeedsUpgrade { .. }), _) => StatusCode::NOT_IMPLEMENTED,
            (_, Class::Fatal) => StatusCode::INTERNAL_SERVER_ERROR,
            (Some(Error::Denied(_) | Error::Unauthorized { .. } | Error::QuotaExceeded { .. }), _) => {
                StatusCode::FORBIDDEN
            }
            _ if error.code().ends_with("not_found") => StatusCode::NOT_FOUND,
            (
                Some(
                    Error::NamespaceExists { .. }
                    | Error::WrongType { .. }
                    | Error::SessionRewound { .. }
                    | Error::Unsupported { .. }
                    | Error::Rights(_),
                ),
                _,
            ) => StatusCode::CONFLICT,
            (Some(Error::Compacted { .. }), _) => StatusCode::GONE,
            (Some(Error::CompareFailed { .. }), _) => StatusCode::PRECONDITION_FAILED,
            (Some(Error::TooLarge { .. }), _) => StatusCode::PAYLOAD_TOO_LARGE,
            (_, Class::Caller) => StatusCode::BAD_REQUEST,
        };
        Problem {
            status,
            code: error.code(),
            class: error.class(),
            detail: error.to_string(),
            ticket: None,
            state: None,
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        if let Some(ticket) = self.ticket {
            return (self.status, document(Deferred { deferred: ticket.to_string() })).into_response();
        }
        let mut response =
            (self.status, [(header::CONTENT_TYPE, "application/problem+json")], format!("{}\n", self.document()))
                .into_response();
        if self.class == Class::Retry {
            response.headers_mut().insert(header::RETRY_AFTER, 1.into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_has_its_own_status_and_invites_no_retry() {
        let answer = |error: Error| {
            let response = Problem::from(error).into_response();
            (response.status().as_u16(), response.headers().contains_key(header::RETRY_AFTER))
        };
        assert_eq!(answer(Error::OutcomeUnknown { why: String::new() }), (504, false));
        assert_eq!(answer(Error::NotEnoughCopies { have: 1, need: 2 }), (504, false));
        assert_eq!(answer(Error::TimedOut { after_ms: 1, why: String::new() }), (503, true));
    }
}
