//! The short way for the three calls that make up nearly all traffic: `Range`, `Put` and `Txn`.
//!
//! The routers and codecs of the libraries pass a call through about ten boxed layers. A plain message that has arrived whole
//! needs none of them. Every other request takes the libraries' way, so they alone handle compression and malformed messages.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE},
};
use bytes::{BufMut, Bytes};
use duet_front::Caller;
use hyper::body::Frame;
use prost::Message;
use tonic::{
    Status,
    metadata::{GRPC_CONTENT_TYPE, MetadataMap},
};

use crate::{
    service::Api,
    wire::etcdserverpb::{PutRequest, RangeRequest, TxnRequest},
};

/// The bytes before a message: whether it is compressed, and its length.
const PREFIX: usize = 5;

/// The message of a call.
#[derive(Debug, PartialEq)]
pub(crate) enum Unary {
    Range(RangeRequest),
    Put(PutRequest),
    Txn(TxnRequest),
}

impl Unary {
    /// Returns the message of a whole body, or `None` if the libraries must handle the request.
    pub(crate) fn decode(path: &str, headers: &HeaderMap, body: &[u8]) -> Option<Unary> {
        let (&[0, length @ ..], message) = body.split_first_chunk::<PREFIX>()? else { return None };
        if u32::from_be_bytes(length) as usize != message.len() || headers.contains_key("grpc-encoding") {
            return None;
        }
        // Keys and values are copied. Otherwise a stored one would keep the connection's whole buffer in memory.
        match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Message::decode(message).ok().map(Unary::Range),
            "Put" => Message::decode(message).ok().map(Unary::Put),
            "Txn" => Message::decode(message).ok().map(Unary::Txn),
            _ => None,
        }
    }

    /// Runs the call.
    pub(crate) async fn answer(
        self,
        api: &Api,
        caller: &Caller,
        headers: HeaderMap,
    ) -> Result<Response<Body>, Status> {
        let namespace = api.space_of_call(&MetadataMap::from_headers(headers), caller).await?;
        match self {
            Unary::Range(request) => respond(&namespace.range(request).await?),
            Unary::Put(request) => respond(&namespace.put(request).await?),
            Unary::Txn(request) => respond(&namespace.txn(request).await?),
        }
    }
}

fn respond(message: &impl Message) -> Result<Response<Body>, Status> {
    let length = u32::try_from(message.encoded_len())
        .map_err(|_| Status::resource_exhausted("the answer is larger than 4 GiB"))?;
    let mut bytes = Vec::with_capacity(PREFIX + length as usize);
    bytes.put_u8(0);
    bytes.put_u32(length);
    message.encode(&mut bytes).map_err(|error| Status::internal(error.to_string()))?;
    let mut response = Response::new(Body::new(Reply::Message(bytes.into())));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

/// The next part of a successful answer.
enum Reply {
    Message(Bytes),
    Status,
    End,
}

impl hyper::body::Body for Reply {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame;
        (frame, *self) = match &mut *self {
            Reply::Message(bytes) => (Frame::data(std::mem::take(bytes)), Reply::Status),
            Reply::Status => (
                Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])),
                Reply::End,
            ),
            Reply::End => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_plain_message_takes_the_short_way() {
        let path = "/etcdserverpb.KV/Put";
        let plain = HeaderMap::new();
        let body = b"\0\0\0\0\x03\x0a\x01k";
        let put = PutRequest { key: "k".into(), ..PutRequest::default() };
        assert_eq!(Unary::decode(path, &plain, body), Some(Unary::Put(put)));
        let compressed = b"\x01\0\0\0\x03\x0a\x01k";
        let damaged = b"\0\0\0\0\x03\x0a\x02k";
        let longer = b"\0\0\0\0\0\x0a\x01k";
        for other in (0..body.len()).map(|length| &body[..length]).chain([&compressed[..], damaged, longer]) {
            assert_eq!(Unary::decode(path, &plain, other), None, "{other:?}");
        }
        assert_eq!(Unary::decode("/etcdserverpb.KV/DeleteRange", &plain, body), None);
        let gzip = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), HeaderValue::from_static("gzip"))]);
        assert_eq!(Unary::decode(path, &gzip, body), None, "its answer must be compressed");
    }
}
