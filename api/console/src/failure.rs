//! The errors of calls.

use duet_client::ClientError;
use duet_proto::Class;
use hyper::StatusCode;

/// An error, as the page gets it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl ToString) -> Failure {
        Failure { status, code, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl ToString) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, "invalid_request", message)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let status = match error.class() {
            _ if error.is_denied() => StatusCode::FORBIDDEN,
            Class::Caller => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failure::new(status, error.code(), error)
    }
}
