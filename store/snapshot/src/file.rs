//! The frames of a file. Each checksum continues the one before, so no frame can be left out or moved.

use std::io::{Read, Write};

use bytes::Bytes;
use duet_proto::{
    Digest, NamespaceName,
    deferred::DetailedPage,
    frame, limits,
    snapshot::{Contents, Header, SavedNamespace, Supplement},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Error, Fault, block, check::Checker, ensure};

const MAGIC: &[u8] = b"DUETSNAP";
/// The formats without and with a supplement. Release 0.3.0 has written the first one.
const PLAIN: u32 = 1;
const SUPPLEMENTED: u32 = 2;

/// A part of a file after its header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The beginning of a namespace.
    Begin(Box<SavedNamespace>),
    /// Some of its rows.
    Block(Bytes),
    /// Its end.
    End(Contents),
    /// Its member has failed, so the frames since `Begin` do not count.
    Abandon,
    /// The end of the file.
    Finish,
    /// Deferred writes that only the disk of a dump has. They stand between namespaces, and no restore runs them.
    Deferred(NamespaceName, Box<DetailedPage>),
}

/// The writer of a file.
#[derive(Debug)]
pub struct Writer<W> {
    out: W,
    checker: Checker,
    checksum: u32,
    written: u64,
}

impl<W: Write> Writer<W> {
    /// Begins a file.
    ///
    /// # Errors
    /// If `out` fails.
    pub fn new(out: W, header: &Header, supplement: &Supplement) -> Result<Writer<W>, Error> {
        let mut writer = Writer { out, checker: Checker::new(header), checksum: 0, written: 0 };
        writer.put(&[MAGIC, &SUPPLEMENTED.to_be_bytes()].concat())?;
        writer.put_frame(&frame::encode(header))?;
        writer.put_frame(&frame::encode(supplement))?;
        Ok(writer)
    }

    /// Checks and writes a frame.
    ///
    /// # Errors
    /// If the output fails, or a reader would refuse the frame.
    pub fn write(&mut self, frame: &Frame) -> Result<(), Error> {
        self.checker.check(frame).map_err(|fault| Error::Damaged(self.written, fault))?;
        self.put_frame(&frame::encode(frame))
    }

    /// Returns the totals of the open namespace so far.
    pub fn contents(&self) -> Contents {
        self.checker.contents()
    }

    /// Ends the file, and returns its size.
    ///
    /// # Errors
    /// Those of [`Writer::write`].
    pub fn finish(mut self) -> Result<u64, Error> {
        self.write(&Frame::Finish)?;
        self.out.flush()?;
        Ok(self.written)
    }

    pub(crate) fn put_frame(&mut self, body: &[u8]) -> Result<(), Error> {
        self.checksum = crc32c::crc32c_append(self.checksum, body);
        let length = body.len() as u32;
        self.put([length, !length, self.checksum].map(u32::to_be_bytes).as_flattened())?;
        self.put(body)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.written += bytes.len() as u64;
        Ok(self.out.write_all(bytes)?)
    }
}

/// The reader of a file. The file is known to be whole only after [`Frame::Finish`].
#[derive(Debug)]
pub struct Reader<R> {
    input: Input<R>,
    supplement: Supplement,
    checker: Checker,
    /// The change that final deadlines have made to the digest of the open namespace.
    difference: Digest,
}

#[derive(Debug)]
struct Input<R> {
    from: R,
    checksum: u32,
    offset: u64,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// [`Error`].
    pub fn new(from: R) -> Result<(Reader<R>, Header), Error> {
        let mut input = Input { from, checksum: 0, offset: 0 };
        let magic = input.at_most(MAGIC.len())?;
        if magic.is_empty() || !MAGIC.starts_with(&magic) {
            return Err(Error::Foreign(kind_of(&magic)));
        }
        let (header, supplement) = match input.number()? {
            PLAIN => (input.frame()?, Supplement::default()),
            SUPPLEMENTED => (input.frame()?, input.frame()?),
            other => return Err(Error::Version(other)),
        };
        supplement.unknown.check("field").map_err(|_| Error::Version(SUPPLEMENTED))?;
        let checker = Checker::new(&header);
        Ok((Reader { input, supplement, checker, difference: Digest::EMPTY }, header))
    }

    /// Reads and checks the next frame.
    ///
    /// # Errors
    /// [`Error`].
    pub fn read(&mut self) -> Result<Frame, Error> {
        let offset = self.input.offset;
        let frame = self.input.frame()?;
        let continues = frame == Frame::Finish && !self.input.at_most(1)?.is_empty();
        self.checker
            .check(&frame)
            .and(ensure(!continues, "other data follows its end"))
            .map_err(|fault| Error::Damaged(offset, fault))?;
        Ok(frame)
    }

    /// Reads the next frame of an open namespace for a restore at `time_ms`. The TTLs of provisional values begin then.
    ///
    /// # Errors
    /// [`Error`].
    pub fn read_for_restore(&mut self, deadlines: block::Deadlines) -> Result<Frame, Error> {
        self.checker.now_ms = deadlines.provisional_from_ms.saturating_sub_signed(deadlines.shift_ms);
        let mut frame = self.read()?;
        match &mut frame {
            Frame::Block(block) if self.checker.has_provisional || deadlines.shift_ms != 0 => {
                *block = block::with_deadlines(block, deadlines, &mut self.difference)?;
            }
            Frame::Block(_) | Frame::Deferred(..) => {}
            Frame::End(contents) => {
                let digest = &mut contents.summary.digest;
                digest.0 = digest.0.wrapping_add(std::mem::take(&mut self.difference).0);
            }
            Frame::Begin(_) | Frame::Abandon | Frame::Finish => self.difference = Digest::EMPTY,
        }
        Ok(frame)
    }

    /// Returns the number of values whose TTL is over at the restore, in the namespace that was read last.
    pub fn expired(&self) -> u64 {
        self.checker.expired
    }

    /// Returns the supplement of the header.
    pub fn supplement(&self) -> &Supplement {
        &self.supplement
    }

    /// Returns the number of bytes that were read.
    pub fn offset(&self) -> u64 {
        self.input.offset
    }
}

impl<R: Read> Input<R> {
    fn frame<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        let offset = self.offset;
        let damaged = |fault| Error::Damaged(offset, fault);
        let length = self.number()?;
        let complement = self.number()?;
        let checksum = self.number()?;
        ensure(length == !complement && length as usize <= limits::CLIENT_FRAME, "a length is wrong")
            .map_err(damaged)?;
        let body = self.at_most(length as usize)?;
        if body.len() < length as usize {
            return Err(Error::Truncated(self.offset));
        }
        self.checksum = crc32c::crc32c_append(self.checksum, &body);
        ensure(self.checksum == checksum, "a checksum does not match").map_err(damaged)?;
        frame::decode(&body).map_err(|_| damaged(Fault("a part cannot be read")))
    }

    fn number(&mut self) -> Result<u32, Error> {
        self.at_most(4)?.try_into().map(u32::from_be_bytes).map_err(|_| Error::Truncated(self.offset))
    }

    fn at_most(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::with_capacity(length);
        self.offset += self.from.by_ref().take(length as u64).read_to_end(&mut bytes)? as u64;
        Ok(bytes)
    }
}

/// Guesses the kind of another file from its first bytes.
fn kind_of(start: &[u8]) -> &'static str {
    match start {
        [] => "it is empty",
        [0x1f, 0x8b, ..] | [0x28, 0xb5, ..] | [0xfd, b'7', ..] | [b'P', b'K', ..] | [b'B', b'Z', ..] => {
            "it is compressed once more; unpack it first"
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0xef, 0xbb, ..] => "it was saved as text, which damages a snapshot",
        [0, 0, 0, 0, ..] => "if etcdctl has written it, use duet import",
        [b'{' | b'[', ..] => "for an export use duet import, and for a backup duet restore",
        _ => "it begins with other bytes; if it is encrypted, decrypt it first",
    }
}
