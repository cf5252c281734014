//! The list of revoked certificates: serial numbers, certificates, and revocation lists (CRL) of
//! the authorities.
//!
//! A certificate that should be on the list but is not recognized is the worst outcome, and a list
//! that locks everyone out is the second worst. The rules follow from that:
//!
//! - A number with two readings revokes both.
//! - The certificate of an authority revokes everything that the authority issued. It does not if
//!   it directly follows a certificate that the authority issued, because certificate files contain
//!   such chains. [`Revoked::remarks`] says so.
//! - A short serial number revokes no authority. Some authorities number from 1 or 1000, so that an
//!   authority and a client of it may have the same number.
//! - A certificate that renews itself is revoked with all its predecessors and successors.
//! - A list with a trusted authority is refused.
//!
//! An expired CRL remains in use. A cluster that stopped with it would depend on a file that the
//! authority must renew, and one that ignored it would admit revoked certificates.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use duet_proto::readable::counted;
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer, SubjectPublicKeyInfo};

use crate::{
    Part, TlsError,
    pki::unix_now,
    serial::Serial,
    source::{self, Block, Content, Kind, Piece, Source, is_invisible},
    tls_error::date,
    x509::{Facts, LINEAGE_BYTES, plain, readable},
};

/// Serial numbers from this length on are random, so that one number means one certificate.
const RANDOM_BYTES: usize = 8;

/// A comment in a list. Nothing else sees the character, but it separates two certificates.
const COMMENT: char = '\u{200b}';

/// Certificates that are refused although they have not expired. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revoked(Arc<List>);

#[derive(Debug, Default, PartialEq, Eq)]
struct List {
    /// How many certificates it names.
    count: usize,
    /// Serial numbers of any authority.
    serials: BTreeSet<Vec<u8>>,
    /// Serial numbers by the name of the authority.
    certificates: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
    authorities: Vec<Authority>,
    crls: Vec<Crl>,
    remarks: Vec<String>,
    /// The file, for messages.
    file: Option<std::path::PathBuf>,
}

/// The certificate of an authority in the list.
#[derive(Debug, PartialEq, Eq)]
struct Authority {
    name: String,
    key_info: Vec<u8>,
    line: usize,
    /// Whether everything that it issued is revoked.
    revoked: bool,
}

/// A revocation list that an authority signed.
#[derive(Debug, PartialEq, Eq)]
struct Crl {
    issuer: Vec<u8>,
    issuer_name: String,
    der: Vec<u8>,
}

impl Revoked {
    /// Reads a list from a file.
    ///
    /// # Errors
    /// [`TlsError`], if the file cannot be read or [`Revoked::parse`] refuses it.
    pub fn load(path: &Path) -> Result<Revoked, TlsError> {
        let bytes = source::read(Part::Revoked, path)?;
        Reader::read(Source { part: Part::Revoked, path: Some(path), bytes: &bytes })
    }

    /// Reads a list. Each line is a serial number in hexadecimal or decimal. A list may also
    /// contain certificates and revocation lists (CRL) in PEM, or be one of them in DER. Text after
    /// `#` is a comment.
    ///
    /// # Errors
    /// [`TlsError::Invalid`] with the number of the line.
    pub fn parse(text: &[u8]) -> Result<Revoked, TlsError> {
        Reader::read(Source { part: Part::Revoked, path: None, bytes: text })
    }

    /// Returns how many certificates the list names.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.count
    }

    /// Returns whether the list names no certificate.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.count == 0
    }

    /// Returns sentences about entries that may mean something else than their author thinks.
    #[must_use]
    pub fn remarks(&self) -> &[String] {
        &self.0.remarks
    }

    /// Returns a warning if this list replaces another one and lifts all of its revocations. That is
    /// usually a mistake, such as a file that was truncated.
    pub(crate) fn lifts_all_of(&self, before: &Revoked) -> Option<String> {
        if before.is_empty() || !self.is_empty() {
            return None;
        }
        let file = self.0.file.as_ref().or(before.0.file.as_ref()).map(|path| format!(" ({})", path.display()));
        Some(format!(
            "the list of revoked certificates{} is empty now, so {} can be used again. If this is a mistake, restore the \
             list",
            file.unwrap_or_default(),
            counted(before.len() as u64, "certificate")
        ))
    }

    /// Returns whether a certificate is revoked, or an authority in its chain. The certificate
    /// comes first in the chain.
    pub(crate) fn holds(&self, chain: &[Facts]) -> bool {
        match chain {
            [leaf, authorities @ ..] => {
                self.0.names(leaf, 0) || authorities.iter().any(|a| self.0.names_authority(a))
            }
            [] => false,
        }
    }

    /// Returns the same for a chain of another authority than the cluster's. That one may use the same short serial numbers.
    pub(crate) fn holds_foreign(&self, chain: &[Facts]) -> bool {
        chain.iter().any(|certificate| self.0.names(certificate, RANDOM_BYTES))
    }

    /// Checks the list against the authorities that a node or client trusts, and against its own
    /// chain, whose authorities may have signed a CRL too.
    pub(crate) fn check(&self, trusted: &[Facts], chain: &[Facts]) -> Result<(), TlsError> {
        let source = Source { part: Part::Revoked, path: self.0.file.as_deref(), bytes: &[] };
        for facts in trusted {
            let mut listed = self.0.authorities.iter().filter(|authority| authority.key_info == facts.key_info);
            let listed = listed.find(|authority| authority.revoked || facts.is_root());
            if listed.is_some() || self.0.names_authority(facts) {
                let line = listed.map(|authority| format!("line {}: ", authority.line)).unwrap_or_default();
                let name = &facts.name;
                return Err(source.invalid(format_args!(
                    "{line}this is the trusted authority {name:?}. Revoking it would lock everyone out. Delete it \
                     from the list; to trust it no longer, delete it from the file of trusted authorities"
                )));
            }
        }
        for crl in &self.0.crls {
            let issuers: Vec<_> = trusted.iter().chain(chain).filter(|facts| facts.subject == crl.issuer).collect();
            let name = &crl.issuer_name;
            if issuers.is_empty() {
                return Err(source.invalid(format_args!(
                    "the revocation list of {name:?} cannot be checked without the certificate of this authority. \
                     Append that certificate to the file of trusted authorities"
                )));
            }
            if !issuers.iter().any(|issuer| crl.is_signed_by(issuer)) {
                return Err(source.invalid(format_args!(
                    "the revocation list of {name:?} was not signed by this authority. Fetch it again"
                )));
            }
        }
        match chain {
            [leaf, ..] if self.0.names(leaf, 0) => Err(TlsError::Revoked),
            [_, authorities @ ..] if self.holds(chain) => {
                let names: Vec<_> = authorities.iter().map(|facts| format!("{:?}", facts.name)).collect();
                Err(source.invalid(format_args!(
                    "it revokes an authority that issued the certificate in use: {}. First install a certificate of \
                     another authority",
                    names.join(" or ")
                )))
            }
            _ => Ok(()),
        }
    }
}

impl List {
    /// Returns whether it has a certificate, whose serial number counts from a length on.
    fn names(&self, facts: &Facts, length: usize) -> bool {
        let lists =
            |serials: &BTreeSet<Vec<u8>>| match facts.serial.get(..LINEAGE_BYTES).filter(|_| facts.is_renewable) {
                Some(lineage) => {
                    serials.range(lineage.to_vec()..).next().is_some_and(|next| next.starts_with(lineage))
                }
                None => serials.contains(&facts.serial),
            };
        self.certificates.get(&facts.issuer).is_some_and(lists)
            || self.authorities.iter().any(|authority| authority.revoked && authority.key_info == facts.key_info)
            || (facts.serial.len() >= length && lists(&self.serials))
    }

    fn names_authority(&self, facts: &Facts) -> bool {
        self.names(facts, RANDOM_BYTES)
    }
}

impl Crl {
    fn is_signed_by(&self, issuer: &Facts) -> bool {
        let Ok((_, key)) = SubjectPublicKeyInfo::from_der(&issuer.key_info) else { return false };
        CertificateRevocationList::from_der(&self.der).is_ok_and(|(_, crl)| crl.verify_signature(&key).is_ok())
    }
}

/// Reads a list.
struct Reader<'a> {
    source: Source<'a>,
    list: List,
    /// All serial numbers, for their count.
    named: BTreeSet<Vec<u8>>,
    /// The certificate directly before the current position.
    previous: Option<Facts>,
    /// The first line whose number has two readings, and how many such lines there are.
    unclear: (usize, usize),
}

impl Reader<'_> {
    fn read(source: Source<'_>) -> Result<Revoked, TlsError> {
        let list = List { file: source.path.map(Path::to_owned), ..List::default() };
        let mut reader = Reader { source, list, named: BTreeSet::new(), previous: None, unclear: (0, 0) };
        match source::decode(source.bytes) {
            Content::Der(block) => reader.block(&block)?,
            Content::Text(text) => reader.text(&text)?,
        }
        let Reader { mut list, named, unclear, .. } = reader;
        list.count = named.len();
        if let (line, 1..) = unclear {
            list.remarks.push(source.about(format_args!(
                "{} serial numbers, the first in line {line}, have only digits. They can be decimal or hexadecimal, so \
                 both readings are revoked. A number with 0x in front is hexadecimal",
                unclear.1
            )));
        }
        Ok(Revoked(Arc::new(list)))
    }

    fn text(&mut self, text: &str) -> Result<(), TlsError> {
        let mut plain = String::with_capacity(text.len());
        for line in text.split('\n') {
            match line.split_once('#') {
                Some((line, _)) => plain.extend(line.chars().chain([COMMENT])),
                None => plain.push_str(line),
            }
            plain.push('\n');
        }
        let pieces = source::pieces(&plain);
        let last = pieces.len() - 1;
        for (at, piece) in pieces.iter().enumerate() {
            match piece {
                Piece::Text(line, text) => self.numbers(*line, text, at < last)?,
                Piece::Block(block) => self.block(block)?,
            }
        }
        Ok(())
    }

    /// Reads the lines between two blocks.
    fn numbers(&mut self, first: usize, text: &str, block_follows: bool) -> Result<(), TlsError> {
        if text.contains(COMMENT) {
            self.previous = None;
        }
        for (number, line) in (first..).zip(text.lines()) {
            let line = line.trim_matches(|c: char| c.is_whitespace() || is_invisible(c));
            // Tools describe a certificate in front of its block.
            let describes = ["Certificate:", "Certificate Revocation List (CRL):", "Bag Attributes"].contains(&line);
            if describes && block_follows {
                break;
            }
            if line.is_empty() || line.starts_with("subject=") || line.starts_with("issuer=") {
                continue;
            }
            let serial = Serial::parse(line);
            let serial = serial.map_err(|why| self.source.invalid(format_args!("line {number}: {why}")))?;
            self.previous = None;
            let (first, second) = match serial {
                Serial::One(serial) => (serial, None),
                Serial::Either { hexadecimal, decimal } => {
                    let (line, count) = self.unclear;
                    self.unclear = (if count == 0 { number } else { line }, count + 1);
                    (hexadecimal, Some(decimal))
                }
            };
            self.named.insert(first.clone());
            self.list.serials.extend([first].into_iter().chain(second));
        }
        Ok(())
    }

    fn block(&mut self, block: &Block) -> Result<(), TlsError> {
        let Block { kind, line, der } = block;
        let wrong = |why: &str| match line {
            0 => self.source.invalid(why),
            _ => self.source.invalid(format_args!("line {line}: {why}")),
        };
        let der = der.as_ref().map_err(|why| wrong(why))?;
        match kind {
            Kind::Certificate => {
                let facts = Facts::read(&CertificateDer::from(&der[..])).map_err(|why| wrong(&why))?;
                self.certificate(facts, *line);
            }
            Kind::RevocationList => {
                let (_, crl) = CertificateRevocationList::from_der(der).map_err(|why| wrong(&why.to_string()))?;
                // An entry of such a list names the authority of the certificate in an extension.
                let indirect = |oid: String| oid == "2.5.29.29";
                let mut entries = crl.iter_revoked_certificates().flat_map(|entry| entry.extensions());
                if entries.any(|extension| indirect(extension.oid.to_id_string())) {
                    return Err(wrong(
                        "this revocation list has certificates of several authorities. Use the list \
                                      that each authority signs itself",
                    ));
                }
                self.crl(&crl, der);
            }
            _ => return Err(wrong("this is neither a certificate nor a revocation list")),
        }
        Ok(())
    }

    fn certificate(&mut self, facts: Facts, line: usize) {
        let in_chain = self.previous.as_ref().is_some_and(|previous| previous.issuer == facts.subject);
        if facts.is_authority {
            let name = facts.name.clone();
            let key_info = facts.key_info.clone();
            if in_chain && !facts.is_root() {
                self.list.remarks.push(self.source.about(format_args!(
                    "line {line}: the authority {name:?} is not revoked, because its certificate follows one that it \
                     issued, as in a chain file. To revoke everything that it issued, write a comment line above it"
                )));
            }
            self.list.authorities.push(Authority { name, key_info, line, revoked: !in_chain });
        }
        if !(facts.is_authority && in_chain) {
            self.named.insert(facts.serial.clone());
            self.list.certificates.entry(facts.issuer.clone()).or_default().insert(facts.serial.clone());
        }
        self.previous = Some(facts);
    }

    fn crl(&mut self, crl: &CertificateRevocationList<'_>, der: &[u8]) {
        let issuer = crl.issuer().as_raw().to_vec();
        let issuer_name = readable(crl.issuer());
        let serials: BTreeSet<_> =
            crl.iter_revoked_certificates().map(|entry| plain(entry.raw_serial()).to_vec()).collect();
        self.named.extend(serials.iter().cloned());
        self.list.certificates.entry(issuer.clone()).or_default().extend(serials);
        if let Some(next) = crl.next_update().map(|next| next.timestamp()).filter(|next| *next < unix_now()) {
            self.list.remarks.push(self.source.about(format_args!(
                "the revocation list of {issuer_name:?} expired at {}. It remains in use, but certificates revoked \
                 since then are not on it. Fetch the current one",
                date(next)
            )));
        }
        self.list.crls.push(Crl { issuer, issuer_name, der: der.to_vec() });
        self.previous = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_becomes_empty_gives_a_warning() {
        let list = |text: &str| Revoked::parse(text.as_bytes()).unwrap();
        let two = list("4f1a\n4f1b\n");
        let one = list("4f1a");
        let none = list("# restored from an empty backup\n");
        let warning = none.lifts_all_of(&two).unwrap();
        assert!(warning.contains("2 certificates"), "{warning}");
        assert!(Revoked::default().lifts_all_of(&one).unwrap().contains("1 certificate can"));
        assert_eq!([one.lifts_all_of(&two), none.lifts_all_of(&none), two.lifts_all_of(&none)], [None, None, None]);
    }
}
