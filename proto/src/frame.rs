//! Frames: the messages on a stream.
//!
//! A frame is the length of its body (4 bytes, little-endian), and the body in the format postcard.
//! The two sides agree on the protocol version once for each connection, by ALPN. The decoder is
//! incremental and has a limit for its buffer.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Error, Resource};

/// The version of the protocol between clients and nodes.
pub const VERSION: u32 = 5;
/// The version of the protocol between nodes.
pub const PEER_VERSION: u32 = 4;
/// ALPN of connections from clients.
pub const ALPN_CLIENT: &[u8] = b"duet-client/5";
/// ALPN of connections between nodes.
pub const ALPN_PEER: &[u8] = b"duet-peer/4";
/// ALPN that all releases before 0.4.0 offer. A node accepts them only to name the reason for its refusal: after a failed
/// handshake, these releases would blame the certificates.
pub const ALPN_RETIRED: [&[u8]; 2] = [b"duet-client/1", b"duet-peer/1"];
/// The length of the header before a body, in bytes.
pub const HEADER: usize = 4;

/// The first frame of a stream, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The version that both sides have agreed on.
    pub version: u32,
}

/// The node's answer to a client's [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The version that both sides have agreed on.
    pub version: u32,
    /// The time of the node's clock, in milliseconds since 1970. Eventual writes get their stamps
    /// from it.
    pub now_ms: u64,
}

/// Encodes a message as the body of a frame.
///
/// # Panics
/// Never: the types of this crate all serialize, and the buffer grows.
#[must_use]
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    // Most messages fit without growing the buffer.
    append(message, Vec::with_capacity(512)).into()
}

/// Encodes a value after the bytes of a buffer.
///
/// # Panics
/// Never for plain data.
pub fn append<T: Serialize>(value: &T, buffer: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, Appended(buffer)).expect("plain data serializes into memory")
}

/// An output that copies slices whole. `postcard::to_extend` passes them through an iterator.
struct Appended(Vec<u8>);

impl postcard::ser_flavors::Flavor for Appended {
    type Output = Vec<u8>;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match bytes {
            // Most numbers have one byte, which needs no call of `memcpy`.
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Vec<u8>> {
        Ok(self.0)
    }
}

/// Decodes the body of a frame.
///
/// # Errors
/// [`Error::Malformed`] if it is not exactly one `T`.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok((_, rest)) => Err(Error::Malformed { why: format!("{} extra bytes after the message", rest.len()) }),
        Err(error) => Err(Error::Malformed { why: error.to_string() }),
    }
}

/// Decodes a message, and a second one that may follow it.
///
/// # Errors
/// As [`decode`].
pub fn decode_with_tail<T: DeserializeOwned, U: DeserializeOwned>(body: &[u8]) -> Result<(T, Option<U>), Error> {
    let (message, tail) =
        postcard::take_from_bytes(body).map_err(|error| Error::Malformed { why: error.to_string() })?;
    Ok((message, if tail.is_empty() { None } else { Some(decode(tail)?) }))
}

/// Returns the id of a request whose other fields cannot be read, so that the error reaches its
/// sender.
#[must_use]
pub fn id_of(body: &[u8]) -> Option<u64> {
    postcard::take_from_bytes(body).ok().map(|(id, _)| id)
}

/// Appends a frame with a body.
///
/// # Panics
/// If the body is 4 GiB or more; every limit is far below.
pub fn put(body: &[u8], into: &mut BytesMut) {
    into.reserve(HEADER + body.len());
    into.put_u32_le(u32::try_from(body.len()).expect("bodies are bounded far below 4 GiB"));
    into.put_slice(body);
}

/// Removes the next body from `from`, if all of it has arrived.
///
/// # Errors
/// [`Error::TooLarge`] as soon as the header has a length above `limit`. The stream cannot be used
/// afterwards.
pub fn take(from: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, Error> {
    let Some(header) = from.first_chunk::<HEADER>() else { return Ok(None) };
    let length = u32::from_le_bytes(*header) as usize;
    if length > limit {
        return Err(Error::TooLarge { what: Resource::Frame, size: length as u64, limit: limit as u64 });
    }
    if from.len() < HEADER + length {
        from.reserve(HEADER + length - from.len());
        return Ok(None);
    }
    from.advance(HEADER);
    Ok(Some(from.split_to(length).freeze()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_survive_any_split(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 0..10),
            cut in 1usize..50,
        ) {
            let mut wire = BytesMut::new();
            for body in &bodies {
                put(body, &mut wire);
            }
            let mut buffer = BytesMut::new();
            let mut found = Vec::new();
            for piece in wire.chunks(cut) {
                buffer.extend_from_slice(piece);
                while let Some(body) = take(&mut buffer, 1000).unwrap() {
                    found.push(body.to_vec());
                }
            }
            prop_assert!(buffer.is_empty());
            prop_assert_eq!(found, bodies);
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = crate::wire::decode_request(&bytes);
            let _ = crate::wire::decode_response(&bytes);
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = take(&mut buffer, 1 << 16) {}
        }
    }

    #[test]
    fn a_long_frame_is_refused_from_its_header() {
        let mut buffer = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        assert!(matches!(take(&mut buffer, 1000), Err(Error::TooLarge { what: Resource::Frame, .. })));
    }

    #[test]
    fn what_follows_a_message_is_an_error() {
        let mut body = encode(&Hello { version: 1 }).to_vec();
        body.push(0);
        assert!(matches!(decode::<Hello>(&body), Err(Error::Malformed { .. })));
    }
}
