use duet_proto::{frame, snapshot::Header};
use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

/// A file of format 1, with all kinds of rows and settings. It never changes.
const SAMPLE: &[u8] = include_bytes!("../samples/format-1.duet");

fn read(bytes: &[u8]) -> Result<(Header, Vec<Frame>), Error> {
    let (mut reader, header) = Reader::new(bytes)?;
    let mut frames = Vec::new();
    while frames.last() != Some(&Frame::Finish) {
        frames.push(reader.read()?);
    }
    Ok((header, frames))
}

/// Writes frames with right checksums, whatever they contain.
fn forge(header: &Header, bodies: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, header, &Default::default()).unwrap();
    bodies.into_iter().for_each(|body| writer.put_frame(body.as_ref()).unwrap());
    bytes
}

#[test]
fn the_sample_of_the_present_format_is_written_as_it_is_read() {
    let sample: &[u8] = include_bytes!("../samples/format-2.duet");
    let (reader, header) = Reader::new(sample).unwrap();
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, &header, reader.supplement()).unwrap();
    for frame in read(sample).unwrap().1 {
        writer.put_frame(&frame::encode(&frame)).unwrap();
    }
    assert_eq!(bytes, sample);
}

#[test]
fn every_cut_and_every_wrong_bit_is_noticed() {
    for at in 1..SAMPLE.len() {
        assert!(matches!(read(&SAMPLE[..at]), Err(Error::Truncated(size)) if size == at as u64), "cut at {at}");
        for bit in 0..8 {
            let mut bytes = SAMPLE.to_vec();
            bytes[at] ^= 1 << bit;
            assert!(
                matches!(
                    (at, read(&bytes)),
                    (..8, Err(Error::Foreign(_))) | (8..12, Err(Error::Version(_))) | (12.., Err(Error::Damaged(..)))
                ),
                "bit {bit} of {at}"
            );
        }
    }
    assert!(read(&SAMPLE.repeat(2)).unwrap_err().to_string().contains("other data follows"));
}

#[test]
fn a_missing_or_repeated_frame_is_noticed_despite_right_checksums() {
    let (header, frames) = read(SAMPLE).unwrap();
    for at in 0..frames.len() {
        for parts in [[&frames[..at], &frames[at + 1..]], [&frames[..=at], &frames[at..]]] {
            assert!(read(&forge(&header, parts.concat().iter().map(frame::encode))).is_err(), "frame {at}");
        }
    }
    let again = [&frames[..2], &[Frame::Abandon], &frames].concat();
    assert_eq!(read(&forge(&header, again.iter().map(frame::encode))).unwrap().1, again);
}

#[test]
fn a_block_that_unpacks_beyond_the_limits_is_refused() {
    let packed = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).unwrap();
    assert_eq!(block::decode(&packed(&vec![1; 30 << 20])), Err(Fault("a block cannot be decompressed")));
    assert_eq!(block::decode(&packed(&vec![1; 3 << 20])), Err(Fault("a block exceeds a limit")));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, ..ProptestConfig::default() })]

    /// Changes bytes behind the checksums, and behind the compression.
    #[test]
    fn the_reader_takes_any_bytes_without_a_panic(which: Index, packed: bool, edits in vec(any::<(Index, u8, u8)>(), 1..5)) {
        let (header, frames) = read(SAMPLE).unwrap();
        let mutate = |mut bytes: Vec<u8>| {
            for (at, byte, times) in &edits {
                let at = at.index(bytes.len() + 1);
                bytes.splice(at..bytes.len().min(at + 1), vec![*byte; [0, 1, 1, 9][usize::from(times % 4)]]);
            }
            bytes
        };
        let mut bodies = Vec::from_iter(frames.iter().map(frame::encode));
        *which.get_mut(&mut bodies) = match which.get(&frames) {
            Frame::Block(block) if !packed => {
                let rows = mutate(zstd::decode_all(&block[..]).unwrap());
                frame::encode(&Frame::Block(zstd::bulk::compress(&rows, 1).unwrap().into()))
            }
            other => mutate(frame::encode(other).into()).into(),
        };
        let result = read(&forge(&header, bodies));
        prop_assert!(matches!(result, Ok(_) | Err(Error::Damaged(..))), "{result:?}");
    }
}
