//! Accepts HTTP/2 requests whose header `:authority` is no host name.
//!
//! etcd ignores this header, and some of its clients send anything: the Go client 3.5.0 sends `#initially=[ADDRESS]`, and
//! etcdctl 3.4 a whole URL. The HTTP library resets such a stream before the service sees it. So [`Lenient`] reads the
//! headers of a connection's first request:
//!
//! ```text
//!   a valid authority ──► all bytes pass unchanged, and nothing more is parsed
//!   another one ────────► each block of headers is decoded, and encoded again without the authority
//! ```
//!
//! Headers are compressed against the earlier ones of the connection, so no single block can be changed alone.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use hyper::http::uri::Authority;
use loona_hpack::{Decoder, encoder::encode_integer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::server::{HEADER_BYTES, PREFACE};

/// The size of a frame's header: length 3, type, flags, stream 4.
const HEAD: usize = 9;
/// The largest frame that a client may send, and the size of its table of headers. Both are the defaults of HTTP/2.
const FRAME_BYTES: usize = 16 << 10;
const TABLE_BYTES: usize = 4096;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// A connection whose invalid authorities are removed.
pub(crate) struct Lenient<T> {
    stream: T,
    /// `None` once the bytes pass unchanged.
    filter: Option<Box<Filter>>,
    /// The bytes that the server reads next.
    output: BytesMut,
}

struct Filter {
    input: BytesMut,
    decoder: Decoder<'static>,
    /// Whether the first request had an invalid authority.
    rewrites: bool,
}

/// The headers of a request.
struct Block {
    /// The size of its frames.
    length: usize,
    flags: u8,
    stream: [u8; 4],
    fragments: Vec<u8>,
}

impl<T> Lenient<T> {
    /// Wraps a connection from which `received` was read already.
    pub(crate) fn new(stream: T, received: Bytes) -> Lenient<T> {
        let mut output = BytesMut::from(received);
        let filter = output.starts_with(PREFACE).then(|| {
            let mut decoder = Decoder::new();
            decoder.set_max_allowed_table_size(TABLE_BYTES);
            Box::new(Filter { input: output.split_off(PREFACE.len()), decoder, rewrites: false })
        });
        Lenient { stream, filter, output }
    }
}

impl Filter {
    /// Moves all complete frames to `output`. Returns `Ok(false)` if the rest of the connection needs no filter.
    fn run(&mut self, output: &mut BytesMut) -> io::Result<bool> {
        match self.frames(output) {
            // The library answers a faulty client better.
            Ok(false) | Err(_) if !self.rewrites => {
                output.extend_from_slice(&self.input);
                Ok(false)
            }
            result => result,
        }
    }

    fn frames(&mut self, output: &mut BytesMut) -> io::Result<bool> {
        while let Some((head, payload)) = frame(&self.input)? {
            if head[3] != HEADERS {
                let length = HEAD + payload.len();
                output.extend_from_slice(&self.input.split_to(length));
                continue;
            }
            let Some(block) = block(&self.input)? else { break };
            let mut plain = Vec::new();
            let mut is_invalid = false;
            let decoded = self.decoder.decode_with_cb(&block.fragments, |name, value| {
                if *name == *b":authority" && Authority::try_from(&*value).is_err() {
                    is_invalid = true;
                } else if plain.len() <= HEADER_BYTES as usize {
                    // A literal that is not added to the table.
                    plain.push(0);
                    for text in [name, value] {
                        plain.extend(encode_integer(text.len(), 7));
                        plain.extend_from_slice(&text);
                    }
                }
            });
            if decoded.is_err() || plain.len() > HEADER_BYTES as usize {
                return Err(invalid("the headers are damaged or too large"));
            }
            self.rewrites |= is_invalid;
            if !self.rewrites {
                return Ok(false);
            }
            self.input.advance(block.length);
            write_headers(&block, &plain, output);
        }
        Ok(true)
    }
}

/// Returns the header and the payload of the first frame, if it is complete.
fn frame(bytes: &[u8]) -> io::Result<Option<(&[u8; HEAD], &[u8])>> {
    let Some((head, rest)) = bytes.split_first_chunk::<HEAD>() else { return Ok(None) };
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
    if length > FRAME_BYTES {
        return Err(invalid("a frame is too large"));
    }
    Ok(rest.get(..length).map(|payload| (head, payload)))
}

/// Returns the headers that begin with the first frame, if all their frames are complete.
fn block(bytes: &[u8]) -> io::Result<Option<Block>> {
    let Some((&[.., flags, s0, s1, s2, s3], payload)) = frame(bytes)? else { return Ok(None) };
    let is_padded = flags & PADDED != 0;
    let before = usize::from(is_padded) + if flags & PRIORITY != 0 { 5 } else { 0 };
    let padding = payload.first().filter(|_| is_padded).map_or(0, |padding| usize::from(*padding));
    let first = payload.get(before..payload.len().saturating_sub(padding));
    let fragments = first.ok_or_else(|| invalid("the padding is longer than its frame"))?.to_vec();
    let mut block = Block { length: HEAD + payload.len(), flags, stream: [s0, s1, s2, s3], fragments };
    let mut last = flags;
    while last & END_HEADERS == 0 {
        let Some((head, payload)) = frame(&bytes[block.length..])? else { return Ok(None) };
        if head[3] != CONTINUATION || head[5..] != block.stream || block.length > HEADER_BYTES as usize {
            return Err(invalid("the headers do not end"));
        }
        block.fragments.extend_from_slice(payload);
        block.length = block.length + HEAD + payload.len();
        last = head[4];
    }
    Ok(Some(block))
}

/// Writes the frames for the headers of a block. Servers may ignore priorities, so they are left out.
fn write_headers(block: &Block, mut headers: &[u8], output: &mut BytesMut) {
    let mut kind = HEADERS;
    let mut flags = block.flags & END_STREAM;
    loop {
        let (part, rest) = headers.split_at(headers.len().min(FRAME_BYTES));
        output.put_uint(part.len() as u64, 3);
        output.put_slice(&[kind, if rest.is_empty() { flags | END_HEADERS } else { flags }]);
        output.put_slice(&block.stream);
        output.put_slice(part);
        if rest.is_empty() {
            return;
        }
        kind = CONTINUATION;
        flags = 0;
        headers = rest;
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl<T: AsyncRead + Unpin> AsyncRead for Lenient<T> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Lenient { stream, filter, output } = self.get_mut();
        while output.is_empty() {
            let Some(active) = filter else { return Pin::new(stream).poll_read(context, buffer) };
            if !active.run(output)? {
                *filter = None;
            } else if output.is_empty() {
                let mut bytes = [0; 4096];
                let mut read = ReadBuf::new(&mut bytes);
                ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
                if read.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
                active.input.extend_from_slice(read.filled());
            }
        }
        let length = output.len().min(buffer.remaining());
        buffer.put_slice(&output.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Lenient<T> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use loona_hpack::Encoder;
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Returns the frames of three requests. The second one has headers for several frames.
    fn requests(authority: &str) -> Vec<u8> {
        let mut encoder = Encoder::new();
        let mut frames = BytesMut::from(&[0, 0, 0, 4, 0, 0, 0, 0, 0][..]);
        for (stream, size) in [(1, 10), (3, 20_000), (5, 10)] {
            let token = vec![b'x'; size];
            let headers = [(&b":authority"[..], authority.as_bytes()), (b":path", b"/call"), (b"token", &token)];
            let block = Block { length: 0, flags: 0, stream: [0, 0, 0, stream], fragments: Vec::new() };
            write_headers(&block, &encoder.encode(headers), &mut frames);
            frames.extend_from_slice(&[0, 0, 2, 0, END_STREAM, 0, 0, 0, stream, 7, 7]);
        }
        frames.to_vec()
    }

    /// Returns what the server reads of frames that arrive in two parts.
    fn filtered(frames: &[u8], cut: usize) -> io::Result<Vec<u8>> {
        let (first, rest) = frames.split_at(cut.min(frames.len()));
        let mut read = Vec::new();
        block_on(Lenient::new(rest, [PREFACE, first].concat().into()).read_to_end(&mut read))?;
        Ok(read.split_off(PREFACE.len()))
    }

    proptest! {
        #[test]
        fn a_valid_authority_passes_unchanged(cut in 0usize..100) {
            let frames = requests("127.0.0.1:2379");
            prop_assert_eq!(filtered(&frames, cut).unwrap(), frames);
        }

        #[test]
        fn an_invalid_authority_is_removed_from_every_request(cut in 0usize..21_000) {
            let read = filtered(&requests("#initially=[127.0.0.1:2379]"), cut).unwrap();
            let mut rest = &read[HEAD..];
            let mut decoder = Decoder::new();
            for size in [10, 20_000, 10] {
                let block = block(rest).unwrap().unwrap();
                let expected = [(b":path".to_vec(), b"/call".to_vec()), (b"token".to_vec(), vec![b'x'; size])];
                prop_assert_eq!(decoder.decode(&block.fragments).unwrap(), expected);
                prop_assert_eq!(frame(&rest[block.length..]).unwrap().unwrap().1, [7, 7]);
                rest = &rest[block.length + HEAD + 2..];
            }
            prop_assert!(rest.is_empty());
        }

        #[test]
        fn damaged_frames_cause_no_panic(changes in prop::collection::vec((0usize..120, any::<u8>()), 1..6)) {
            let mut frames = requests("http://127.0.0.1:2379");
            changes.into_iter().for_each(|(at, byte)| frames[at] = byte);
            prop_assert!(filtered(&frames, 0).map_or_else(|error| error.kind() == io::ErrorKind::InvalidData, |read| read.len() < 1 << 20));
        }
    }
}
