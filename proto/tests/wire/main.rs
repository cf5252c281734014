//! Golden bytes of the protocol. Each case is a message in hexadecimal, and its meaning for this build.
//!
//! `requests` and `answers` cover each variant of each type. Nodes also store some of these types, so never change the bytes.
//! A meaning may change only where a type is renamed, or gains a field.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::error::Error as StdError;

use duet_proto::{Error, Problem, ProblemKind, frame, wire};
use goldenscript::{Command, Context, Runner};

/// Runs `request BYTES` and `answer BYTES`.
struct Codec;

impl Runner for Codec {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn StdError>> {
        let digits = command.consume_args().next_pos().ok_or("the bytes are missing")?;
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        let bytes = Vec::from_iter((0..digits.len()).step_by(2).map(byte));
        match command.name.as_str() {
            "request" => Ok(request(&bytes)?),
            "answer" => Ok(answer(&bytes)?),
            other => Err(format!("unknown command {other}").into()),
        }
    }
}

fn request(bytes: &[u8]) -> Result<String, Error> {
    let frame = wire::decode_request(bytes)?;
    assert_eq!(
        wire::encode_request(frame.id, frame.timeout_ms, &frame.request),
        bytes,
        "a client must send the same bytes"
    );
    Ok(format!("{:?}", frame.request))
}

fn answer(bytes: &[u8]) -> Result<String, Error> {
    let (id, response) = wire::decode_response(bytes)?;
    assert_eq!(wire::encode_response(id, &response), bytes, "a node must send the same bytes");
    Ok(format!("{response:?}"))
}

#[test]
fn requests() {
    goldenscript::run(&mut Codec, "tests/wire/requests").unwrap();
}

#[test]
fn answers() {
    goldenscript::run(&mut Codec, "tests/wire/answers").unwrap();
}

#[test]
fn options() {
    goldenscript::run(&mut Codec, "tests/wire/options").unwrap();
}

#[test]
fn a_problem_of_a_later_release_keeps_its_effect() {
    let problem: Problem = frame::decode(&[2, 1, 1, 99, 3, 1, 1]).unwrap();
    assert_eq!(problem, Problem { kind: ProblemKind::Other, stops_writes: true, ..Problem::default() });
}
