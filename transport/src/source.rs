//! Files with certificates, private keys and revocation lists, in the forms in which other tools
//! and editors write them.
//!
//! A file is DER, or text with PEM blocks. The text may be UTF-8 or UTF-16, with any kind of line
//! end, and may have other text between the blocks. If a file does not contain the right thing, the
//! error names the command that helps.

use std::{
    fmt::Display,
    fs::File,
    io::{self, Read},
    path::Path,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{PemObject, SectionKind},
};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate, X509CertificationRequest};

use crate::{Part, TlsError};

/// Largest file that is read, in bytes. Revocation lists of large authorities have a few million.
const MAX_BYTES: u64 = 16 << 20;

/// Reads a file, unless it is too large.
pub(crate) fn read(part: Part, path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    let failed = |source: io::Error| TlsError::Read { part, path: path.display().to_string(), source };
    read.map_err(failed)?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(Source { part, path: Some(path), bytes: &[] }.invalid("it is larger than 16 MiB"));
    }
    Ok(bytes)
}

/// The contents of a file, and where they come from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) part: Part,
    /// `None` if the caller read the file.
    pub(crate) path: Option<&'a Path>,
    pub(crate) bytes: &'a [u8],
}

impl Source<'_> {
    /// Returns the certificates, each once, in the order of the file.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let mut found: Vec<CertificateDer<'static>> = Vec::new();
        for mut der in self.all(Kind::Certificate)? {
            // OpenSSL adds settings after a "trusted certificate".
            let added = X509Certificate::from_der(&der).map_or(0, |(added, _)| added.len());
            der.truncate(der.len() - added);
            let der = CertificateDer::from(der);
            if !found.contains(&der) {
                found.push(der);
            }
        }
        Ok(found)
    }

    /// Returns the private keys.
    pub(crate) fn keys(&self) -> Result<Vec<PrivateKeyDer<'static>>, TlsError> {
        let unknown = |_| self.invalid("its private key is neither PKCS #8 nor PKCS #1 nor SEC 1");
        self.all(Kind::Key)?.into_iter().map(|der| PrivateKeyDer::try_from(der).map_err(unknown)).collect()
    }

    /// Returns the contents of all blocks of a kind. There is at least one.
    fn all(&self, wanted: Kind) -> Result<Vec<Vec<u8>>, TlsError> {
        let blocks = match decode(self.bytes) {
            Content::Der(block) => vec![block],
            Content::Text(text) => pieces(&text).into_iter().filter_map(Piece::block).collect(),
        };
        let mut found = Vec::new();
        for block in blocks.iter().filter(|block| block.kind == wanted) {
            found.push(block.der.clone().map_err(|why| self.invalid(format_args!("line {}: {why}", block.line)))?);
        }
        if found.is_empty() { Err(self.lacks(wanted, &blocks)) } else { Ok(found) }
    }

    /// Explains why there is no block of the kind that is wanted.
    fn lacks(&self, wanted: Kind, blocks: &[Block]) -> TlsError {
        let wanted = if wanted == Kind::Key { "private key" } else { "certificate" };
        let file = self.argument();
        // An encrypted key says most: the file is the right one.
        let encrypted = blocks.iter().find(|block| block.kind == Kind::EncryptedKey && wanted == "private key");
        let Some(block) = encrypted.or(blocks.first()) else {
            return self.invalid(if self.bytes.iter().all(u8::is_ascii_whitespace) {
                "the file is empty".to_owned()
            } else {
                format!(
                    "it is neither PEM nor DER: there is no line that begins with \"-----BEGIN\", and no {wanted}"
                )
            });
        };
        self.invalid(match block.kind {
            Kind::EncryptedKey if wanted == "private key" => {
                format!("the key is encrypted. Decrypt it: openssl pkey -in {file} -out decrypted.key")
            }
            Kind::Request if wanted == "certificate" => format!(
                "it contains a request for a certificate. An authority must sign it first: openssl x509 -req -in \
                 {file} -CA ca.pem -CAkey ca.key -copy_extensions copy -out signed.pem"
            ),
            Kind::Pkcs7 => format!(
                "it is a PKCS #7 file. Convert it: openssl pkcs7 -print_certs {}-in {file} -out converted.pem",
                if block.line == 0 { "-inform DER " } else { "" }
            ),
            Kind::Pkcs12 => format!(
                "it is a PKCS #12 file. Convert it, and use the result as certificate and as key: openssl pkcs12 \
                 -in {file} -nodes -out converted.pem"
            ),
            Kind::OpenSshKey => "it contains a key of OpenSSH, which TLS cannot use. Make another one: openssl \
                                 genpkey -algorithm ed25519 -out new.key"
                .to_owned(),
            other => format!("it contains {}, but no {wanted}. Is this the right file?", other.name()),
        })
    }

    pub(crate) fn invalid(&self, why: impl Display) -> TlsError {
        TlsError::Invalid { part: self.part, why: self.about(why) }
    }

    /// Puts the name of the file before a sentence about it.
    pub(crate) fn about(&self, why: impl Display) -> String {
        match self.path {
            Some(path) => format!("{}: {why}", path.display()),
            None => why.to_string(),
        }
    }

    /// Returns the command that appends a certificate to the file. Only PEM in plain text allows that,
    /// so other files are converted first.
    pub(crate) fn append_command(&self, certificate: &str) -> String {
        let file = self.argument();
        let convert = if is_der(self.bytes) {
            format!("openssl x509 -inform DER -in {file} -out chain.pem")
        } else if encoding(self.bytes) != UTF_8 {
            format!("iconv -f UTF-16 -t UTF-8 {file} > chain.pem")
        } else {
            return format!("cat {certificate} >> {file}");
        };
        format!("{convert} && cat {certificate} >> chain.pem")
    }

    /// Returns the file as an argument of a command.
    pub(crate) fn argument(&self) -> String {
        self.path.map_or_else(|| "FILE".to_owned(), |path| duet_proto::readable::shell_word(&path.to_string_lossy()))
    }
}

/// Contents of a file, with its encoding undone.
pub(crate) enum Content {
    Der(Block),
    /// Lines end with `\n`.
    Text(String),
}

/// The contents of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Certificate,
    Key,
    EncryptedKey,
    OpenSshKey,
    PublicKey,
    Request,
    RevocationList,
    Pkcs7,
    Pkcs12,
    Unknown,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Certificate => "a certificate",
            Kind::Key => "a private key",
            Kind::EncryptedKey => "an encrypted private key",
            Kind::OpenSshKey => "a key of OpenSSH",
            Kind::PublicKey => "a public key",
            Kind::Request => "a request for a certificate",
            Kind::RevocationList => "a revocation list",
            Kind::Pkcs7 | Kind::Pkcs12 => "an archive of certificates",
            Kind::Unknown => "something else",
        }
    }
}

/// A PEM block, or a whole DER file.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) kind: Kind,
    /// The number of its first line; 0 if the file is DER.
    pub(crate) line: usize,
    /// Its contents, or what is wrong with them.
    pub(crate) der: Result<Vec<u8>, String>,
}

/// A part of a text.
#[derive(Debug)]
pub(crate) enum Piece<'a> {
    /// Text outside of blocks, and the number of its first line.
    Text(usize, &'a str),
    Block(Block),
}

impl Piece<'_> {
    fn block(self) -> Option<Block> {
        match self {
            Piece::Block(block) => Some(block),
            Piece::Text(..) => None,
        }
    }
}

/// Returns a certificate in PEM.
pub(crate) fn to_pem(certificate: &CertificateDer<'_>) -> String {
    let lines = String::from_iter(certificate.chunks(48).map(|line| STANDARD.encode(line) + "\n"));
    format!("{BEGIN}CERTIFICATE{DASHES}\n{lines}{END}CERTIFICATE{DASHES}\n")
}

/// Undoes the encoding of a file.
pub(crate) fn decode(bytes: &[u8]) -> Content {
    if is_der(bytes) {
        return Content::Der(Block { kind: kind_of_der(bytes), line: 0, der: Ok(bytes.to_vec()) });
    }
    let (text, ..) = encoding(bytes).decode(bytes);
    Content::Text(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Returns whether a file begins like a DER structure. No text does: its second byte is not ASCII,
/// or its third is a control character.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x81..=0x84, ..] | [0x30, 0..=0x7f, 0x02, ..])
}

/// Returns the encoding of a text. PEM is ASCII, so its zero bytes show UTF-16 even without a byte order mark.
fn encoding(bytes: &[u8]) -> &'static Encoding {
    match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0, ..] => UTF_16LE,
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255, ..] => UTF_16BE,
        _ => UTF_8,
    }
}

fn kind_of_der(der: &[u8]) -> Kind {
    let header = 2 + usize::from(der[1].saturating_sub(0x80));
    let body = der.get(header..).unwrap_or_default();
    if body.starts_with(&[0x02, 1, 3]) {
        Kind::Pkcs12
    } else if PrivateKeyDer::try_from(der).is_ok() {
        Kind::Key
    } else if X509Certificate::from_der(der).is_ok() {
        Kind::Certificate
    } else if CertificateRevocationList::from_der(der).is_ok() {
        Kind::RevocationList
    } else if X509CertificationRequest::from_der(der).is_ok() {
        Kind::Request
    } else {
        match body {
            [0x06, ..] => Kind::Pkcs7,
            // An algorithm of PKCS #5 or PKCS #12, and the key encrypted with it.
            [0x30, _, 0x06, _, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x05 | 0x0c, ..] => Kind::EncryptedKey,
            _ => Kind::Unknown,
        }
    }
}

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Splits a text into PEM blocks and the text around them.
pub(crate) fn pieces(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut rest = text;
    let mut line = 1;
    while let Some(begin) = rest.find(BEGIN) {
        let (before, block) = rest.split_at(begin);
        pieces.push(Piece::Text(line, before));
        line += newlines(before);
        let (block, after) = match end_of(block) {
            Some(end) => block.split_at(end),
            None => (block, ""),
        };
        if let Some(block) = read_block(block, line) {
            pieces.push(Piece::Block(block));
        }
        line += newlines(block);
        rest = after;
    }
    pieces.push(Piece::Text(line, rest));
    pieces
}

fn newlines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Returns where the block that begins a text ends. `None`: it has no end before the next one.
fn end_of(text: &str) -> Option<usize> {
    let end = text.find(END)?;
    let next = text[BEGIN.len()..].find(BEGIN).map(|at| at + BEGIN.len());
    if let Some(next) = next.filter(|next| *next < end) {
        return Some(next);
    }
    let label = end + END.len();
    Some(text[label..].find(DASHES).map_or(text.len(), |dashes| label + dashes + DASHES.len()))
}

/// Reads a block. Parameters of a key's algorithm are left out, as the key has them too.
fn read_block(text: &str, line: usize) -> Option<Block> {
    let text = &text[BEGIN.len()..];
    let (label, body) = text.split_once(DASHES).unwrap_or((text, ""));
    let mut kind = match label {
        "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => Kind::Certificate,
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Kind::Key,
        "ENCRYPTED PRIVATE KEY" => Kind::EncryptedKey,
        "OPENSSH PRIVATE KEY" => Kind::OpenSshKey,
        "PUBLIC KEY" | "RSA PUBLIC KEY" => Kind::PublicKey,
        "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => Kind::Request,
        "X509 CRL" => Kind::RevocationList,
        "PKCS7" | "CMS" => Kind::Pkcs7,
        label if label.ends_with("PARAMETERS") => return None,
        _ => Kind::Unknown,
    };
    let Some((body, _)) = body.split_once(END) else {
        return Some(Block { kind, line, der: Err("this block has no end: part of the file is missing".into()) });
    };
    // Shells and JSON documents put `\n` in the place of line ends.
    let body = body.replace("\\r", "").replace("\\n", "\n");
    if kind == Kind::Key && body.contains("ENCRYPTED") && body.contains(':') {
        kind = Kind::EncryptedKey;
    }
    let der = match kind {
        Kind::Certificate | Kind::Key | Kind::RevocationList => from_base64(kind, &body),
        _ => Ok(Vec::new()),
    };
    Some(Block { kind, line, der })
}

/// Decodes the body of a block. The library's decoder takes as long for one key as for another.
fn from_base64(kind: Kind, body: &str) -> Result<Vec<u8>, String> {
    let label = if kind == Kind::Key { "PRIVATE KEY" } else { "CERTIFICATE" };
    let lines = body.lines().filter(|line| !line.contains(':'));
    let base64: String = lines.flat_map(str::chars).filter(|c| !c.is_whitespace() && !is_invisible(*c)).collect();
    let block = format!("{BEGIN}{label}{DASHES}\n{base64}\n{END}{label}{DASHES}\n");
    match <(SectionKind, Vec<u8>)>::from_pem_slice(block.as_bytes()) {
        Ok((_, der)) if !der.is_empty() => Ok(der),
        Ok(_) => Err("this block is empty".into()),
        Err(error) => Err(format!("this block is damaged: {error}")),
    }
}

/// Returns whether a character has no width. Web pages and dialogs add such characters to copied
/// text.
pub(crate) fn is_invisible(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{feff}')
}
