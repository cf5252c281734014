//! The bytes of requests and answers. Each message ends with tagged fields, so it can grow without another version of the protocol.
//!
//! ```text
//!   request:  id │ timeout │ body │ options
//!   answer:   id │ body │ meta
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    Admin, Consistency, DataRequest, Epoch, Error, Meta, NamespaceName, Op, Query, Request, RequestOptions, Response,
    Token, WriteId, bounded::list, frame, op::MANY,
};

/// A request that has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestFrame {
    /// The number of the request on its connection.
    pub id: u64,
    /// The time for the request in milliseconds, from the arrival of the frame on.
    pub timeout_ms: u32,
    /// The request.
    pub request: Request,
}

/// A request without its options. A sender lends the fields.
#[derive(Serialize, Deserialize)]
enum Body<'a> {
    Data {
        namespace: Cow<'a, NamespaceName>,
        epoch: Epoch,
        op: Cow<'a, Op>,
        attempt: Option<WriteId>,
        #[serde(deserialize_with = "tokens")]
        tokens: Cow<'a, [Token]>,
        consistency: Consistency,
    },
    Admin(Cow<'a, Admin>),
    Timestamps(u32),
    Query(Cow<'a, Query>),
}

fn tokens<'de, 'a, D: Deserializer<'de>>(from: D) -> Result<Cow<'a, [Token]>, D::Error> {
    list::<_, _, MANY>(from).map(Cow::Owned)
}

/// Encodes a request. `id` is its number on the connection.
#[must_use]
pub fn encode_request(id: u64, timeout_ms: u32, request: &Request) -> Bytes {
    let encode = |body: Body<'_>, options: &RequestOptions| frame::encode(&(id, timeout_ms, &body, options));
    match request {
        Request::Data(DataRequest { namespace, epoch, op, attempt, tokens, consistency, options }) => {
            let body = Body::Data {
                namespace: Cow::Borrowed(namespace),
                epoch: *epoch,
                op: Cow::Borrowed(op),
                attempt: *attempt,
                tokens: Cow::Borrowed(tokens),
                consistency: *consistency,
            };
            encode(body, options)
        }
        Request::Admin(admin, options) => encode(Body::Admin(Cow::Borrowed(admin)), options),
        Request::Timestamps(count) => encode(Body::Timestamps(*count), &RequestOptions::default()),
        Request::Query(query) => encode(Body::Query(Cow::Borrowed(query)), &RequestOptions::default()),
    }
}

/// Decodes a request.
///
/// # Errors
/// [`Error::Malformed`], or [`Error::NeedsUpgrade`] for a mandatory option that this build does not know.
pub fn decode_request(bytes: &[u8]) -> Result<RequestFrame, Error> {
    let (id, timeout_ms, body, options): (u64, u32, Body<'_>, RequestOptions) = frame::decode(bytes)?;
    options.unknown.check("option")?;

    let request = match body {
        Body::Data { namespace, epoch, op, attempt, tokens, consistency } => Request::Data(DataRequest {
            namespace: namespace.into_owned(),
            epoch,
            op: op.into_owned(),
            attempt,
            tokens: tokens.into_owned(),
            consistency,
            options,
        }),
        Body::Admin(admin) => Request::Admin(admin.into_owned(), options),
        Body::Timestamps(_) | Body::Query(_) if options.has_mandatory_fields() => {
            return Err(Error::InvalidRequest { why: "this request takes no mandatory option".into() });
        }
        Body::Timestamps(count) => Request::Timestamps(count),
        Body::Query(query) => Request::Query(query.into_owned()),
    };
    Ok(RequestFrame { id, timeout_ms, request })
}

/// Encodes the answer to the request with this number.
#[must_use]
pub fn encode_response(id: u64, response: &Response) -> Bytes {
    match response {
        Response::Data(answer) => frame::encode(&(id, response, &answer.meta)),
        _ => frame::encode(&(id, response, &Meta::default())),
    }
}

/// Decodes an answer, and the number of its request.
///
/// # Errors
/// As [`decode_request`].
pub fn decode_response(bytes: &[u8]) -> Result<(u64, Response), Error> {
    let (id, mut response, meta): (u64, Response, Meta) = frame::decode(bytes)?;
    meta.unknown.check("field")?;

    if let Response::Data(answer) = &mut response {
        answer.meta = meta;
    }
    Ok((id, response))
}
