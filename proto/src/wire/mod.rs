//! The bytes of requests and answers. Clients and nodes call this module at the socket, and know no envelope.
//!
//! ```text
//!                ┌─ current.rs:  version 5, one envelope with tagged options ─┐
//!   Request ─────┤                                                            ├───── bytes
//!                └─ released/:   versions 1 to 4, frozen ─────────────────────┘
//! ```

mod current;
pub mod released;

use bytes::Bytes;

use crate::{Error, Request, Response, SettingGroup};

/// A request that has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFrame {
    /// The time for the request in milliseconds, from the arrival of the frame on.
    pub timeout_ms: u32,
    /// The request.
    pub request: Request,
    /// The form in which the client expects the answer.
    pub reply: ReplyFormat,
}

/// The form in which a client expects the answer to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyFormat {
    /// The number of the request on its connection.
    pub id: u64,
    version: u32,
    /// The group that a released client has set. It expects only that part of the settings.
    group: Option<SettingGroup>,
}

impl ReplyFormat {
    /// Returns the format for a request of which only the number is known.
    #[must_use]
    pub fn new(version: u32, id: u64) -> ReplyFormat {
        ReplyFormat { id, version, group: None }
    }

    /// Encodes the answer.
    #[must_use]
    pub fn encode(self, response: Response) -> Bytes {
        match self.version {
            ..=released::LAST => released::encode_response(self, response),
            _ => current::encode_response(self.id, &response),
        }
    }
}

/// Encodes a request. `id` is its number on the connection.
///
/// # Errors
/// [`Error::NeedsUpgrade`] if the version lacks the request, or one of its mandatory options.
pub fn encode_request(version: u32, id: u64, timeout_ms: u32, request: &Request) -> Result<Bytes, Error> {
    match version {
        ..=released::LAST => released::encode_request(version, id, timeout_ms, request),
        _ => Ok(current::encode_request(id, timeout_ms, request)),
    }
}

/// Decodes a request.
///
/// # Errors
/// [`Error::Malformed`], or [`Error::NeedsUpgrade`] for a mandatory option that this build does not know.
pub fn decode_request(version: u32, body: &[u8]) -> Result<RequestFrame, Error> {
    match version {
        ..=released::LAST => released::decode_request(version, body),
        _ => current::decode_request(version, body),
    }
}

/// Decodes an answer, and the number of its request.
///
/// # Errors
/// As [`decode_request`].
pub fn decode_response(version: u32, body: &[u8]) -> Result<(u64, Response), Error> {
    match version {
        ..=released::LAST => released::decode_response(body),
        _ => current::decode_response(body),
    }
}
