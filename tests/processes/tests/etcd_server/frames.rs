//! HTTP/2 by hand, for clients that do what no library does.

use std::{
    io::{BufReader, ErrorKind, Read, Write},
    net::TcpStream,
};

use anyhow::{Result, bail, ensure};
use duet_kit::PATIENCE;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
/// The flags that end a stream, end its headers, and answer a ping.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// A connection that sends frames together, and reads them one by one.
pub(crate) struct Frames {
    stream: BufReader<TcpStream>,
    unsent: Vec<u8>,
    next_stream: u32,
}

/// An answer of the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// The answer to a ping.
    Pong,
    /// A part of a stream's answer.
    Data(u32),
    /// The end of a stream.
    Ended(u32),
    /// Anything else.
    Other,
}

impl Frames {
    pub(crate) fn connect(address: &str) -> Result<Frames> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let unsent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut frames = Frames { stream: BufReader::new(stream), unsent, next_stream: 1 };
        frames.add(SETTINGS, 0, 0, &[]);
        frames.send()?;
        // The first frame has the settings of the server. They apply from the answer on.
        frames.next()?;
        frames.add(SETTINGS, ACK, 0, &[]);
        Ok(frames)
    }

    fn add(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = payload.len() as u32;
        self.unsent.extend_from_slice(&length.to_be_bytes()[1..]);
        self.unsent.extend_from_slice(&[kind, flags]);
        self.unsent.extend_from_slice(&stream.to_be_bytes());
        self.unsent.extend_from_slice(payload);
    }

    /// Begins a call of gRPC, with headers of its own. Returns its stream.
    pub(crate) fn begin(&mut self, path: &str, more: &[(&str, &str)]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut headers = Vec::new();
        let all = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        for (name, value) in all.iter().chain(more) {
            // A literal that is not remembered.
            headers.push(0);
            for text in [name, value] {
                integer(&mut headers, text.len());
                headers.extend_from_slice(text.as_bytes());
            }
        }
        self.add(HEADERS, END_HEADERS, stream, &headers);
        stream
    }

    /// Sends a message and ends the request.
    pub(crate) fn message(&mut self, stream: u32, message: &[u8]) {
        self.add(DATA, END_STREAM, stream, &prefixed(message));
    }

    /// Sends a message of several.
    pub(crate) fn one_message(&mut self, stream: u32, message: &[u8]) {
        self.add(DATA, 0, stream, &prefixed(message));
    }

    /// Lets the server send a gigabyte, but only 64 KiB for each stream.
    pub(crate) fn widen(&mut self) {
        self.add(WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes());
    }

    /// Cancels a call.
    pub(crate) fn cancel(&mut self, stream: u32) {
        self.add(RESET, 0, stream, &8u32.to_be_bytes());
    }

    pub(crate) fn ping(&mut self) {
        self.add(PING, 0, 0, &[7; 8]);
    }

    /// Sends all frames since the last time at once.
    pub(crate) fn send(&mut self) -> Result<()> {
        let unsent = std::mem::take(&mut self.unsent);
        Ok(self.stream.get_mut().write_all(&unsent)?)
    }

    /// Reads a frame. It is an error if the server ends the connection.
    pub(crate) fn next(&mut self) -> Result<Received> {
        let mut head = [0; 9];
        match self.stream.read_exact(&mut head) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => bail!("the server has closed the connection"),
            read => read?,
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let kind = head[3];
        let flags = head[4];
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload)?;
        ensure!(kind != GOAWAY, "the server ends the connection: {}", String::from_utf8_lossy(&payload[4..]));
        Ok(match kind {
            PING if flags & ACK != 0 => Received::Pong,
            RESET => Received::Ended(stream),
            DATA | HEADERS if flags & END_STREAM != 0 => Received::Ended(stream),
            DATA => Received::Data(stream),
            _ => Received::Other,
        })
    }

    /// Reads until a frame comes.
    pub(crate) fn wait_for(&mut self, frame: &Received) -> Result<()> {
        while self.next()? != *frame {}
        Ok(())
    }
}

/// Returns a message as gRPC sends it.
fn prefixed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Writes a length as HPACK does, with a prefix of seven bits.
fn integer(headers: &mut Vec<u8>, mut number: usize) {
    if number < 127 {
        return headers.push(number as u8);
    }
    headers.push(127);
    number -= 127;
    while number >= 128 {
        headers.push(number as u8 & 127 | 128);
        number >>= 7;
    }
    headers.push(number as u8);
}
