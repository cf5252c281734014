//! Golden bytes of the protocol. Each case is a message in hexadecimal, and its meaning for this build.
//!
//! The bytes in `released_*` were written by 0.3.0, and cover each variant of each type that a request or an answer can
//! contain. Never change them. A meaning may change only where a type is renamed, or gains a field.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::error::Error as StdError;

use duet_proto::{
    Error, Problem, ProblemKind, Request, Response, frame,
    wire::{self, ReplyFormat},
};
use goldenscript::{Command, Context, Runner};

/// Runs `request BYTES` and `answer BYTES` in one version of the protocol.
struct Codec {
    version: u32,
}

impl Runner for Codec {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn StdError>> {
        let digits = command.consume_args().next_pos().ok_or("the bytes are missing")?;
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..digits.len()).step_by(2).map(byte));
        match command.name.as_str() {
            "request" => Ok(self.request(&bytes)?),
            "answer" => Ok(self.answer(&bytes)?),
            other => Err(format!("unknown command {other}").into()),
        }
    }
}

impl Codec {
    fn request(&self, bytes: &[u8]) -> Result<String, Error> {
        let frame = wire::decode_request(self.version, bytes)?;
        let encode = |version| wire::encode_request(version, frame.reply.id, frame.timeout_ms, &frame.request);
        assert_eq!(encode(self.version)?, bytes, "a client must send the same bytes");

        let forwarded: Request = wire::decode_request(frame::VERSION, &encode(frame::VERSION)?)?.request;
        assert_eq!(forwarded, frame.request, "the current version must carry all of it");

        let first = (1..).find(|version| encode(*version).is_ok()).unwrap();
        Ok(format!("from version {first} on: {forwarded:?}"))
    }

    fn answer(&self, bytes: &[u8]) -> Result<String, Error> {
        let (id, response) = wire::decode_response(self.version, bytes)?;
        let encode = |version| ReplyFormat::new(version, id).encode(response.clone());
        assert_eq!(encode(self.version), bytes, "a node must send the same bytes");

        let forwarded: Response = wire::decode_response(frame::VERSION, &encode(frame::VERSION))?.1;
        assert_eq!(forwarded, response, "the current version must carry all of it");
        Ok(format!("{response:?}"))
    }
}

#[test]
fn released_requests() {
    goldenscript::run(&mut Codec { version: 4 }, "tests/wire/released_requests").unwrap();
}

#[test]
fn released_answers() {
    goldenscript::run(&mut Codec { version: 4 }, "tests/wire/released_answers").unwrap();
}

#[test]
fn version_5() {
    goldenscript::run(&mut Codec { version: 5 }, "tests/wire/version_5").unwrap();
}

#[test]
fn a_problem_of_a_later_release_keeps_its_effect() {
    let problem: Problem = frame::decode(&[2, 1, 1, 99, 3, 1, 1]).unwrap();
    assert_eq!(problem, Problem { kind: ProblemKind::Other, stops_writes: true, ..Problem::default() });
}
