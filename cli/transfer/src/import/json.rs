//! JSON records: those of Duet, and those that other stores export.
//!
//! | written by | a record | key and value |
//! | --- | --- | --- |
//! | `duet export` | `{"key":…,"value":…}`, maybe with `"expires_ms":…` or `"ttl":…` | text, or `{"base64":…}` |
//! | the same, for typed values | `{"key":…}` with `"counter"`, `"member"`, or `"field"` and `"field_value"` | the same |
//! | `duet scan -o json` | the same, in `{"entries":[…]}` | the same |
//! | `consul kv export`, and Consul's HTTP API | `{"key":…,"flags":…,"value":…}` | text; base64 |
//! | `etcdctl get -w json` | `{"key":…,"mod_revision":…,"value":…}`, in `{"kvs":[…]}` | base64; an empty value is left out |
//! | `redis-dump` | `{"db":…,"key":…,"ttl":…,"type":…,"value":…}` | text, for the types `string`, `set` and `hash` |
//! | `redis-cli --json HGETALL` | a field of the only object | text, whole numbers and truth values |
//!
//! The records may stand on lines, be spread over several lines, or be the elements of lists. A record with a field that its
//! dialect does not have is refused.

use std::{
    cell::RefCell,
    fmt,
    io::{self, BufRead, Read},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use duet_proto::{Element, Stamp};
use duet_report::text::{Cell, Named, shorten};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor},
};

use super::{
    Found, Record, Sink,
    expiry::{Expiry, ExpiryField},
    fault::{Fault, Halt},
    input::Input,
    typed::{TypedFields, element},
};

/// The tool whose records a file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Records of Duet.
    Records,
    /// Records of Duet in the answer of `duet scan`.
    Scan,
    /// Values are in base64.
    Consul,
    /// Keys and values are in base64.
    Etcd,
    /// Records have a type.
    RedisDump,
    /// Each field of the only object is a record.
    Fields,
}

impl Dialect {
    /// Returns the dialect whose records stand in a list with this name.
    fn of_list(field: &str) -> Option<Dialect> {
        match field {
            "kvs" => Some(Dialect::Etcd),
            "entries" => Some(Dialect::Scan),
            _ => None,
        }
    }

    /// Returns whether a record may have this field, besides its key, its value and its expiry. The import either keeps the
    /// field, or the field describes the earlier write and not the data.
    fn knows(self, field: &str) -> bool {
        let known: &[&str] = match self {
            Dialect::Records | Dialect::Scan | Dialect::Fields => {
                &["type", "counter", "member", "field", "field_value", "may_expire_early"]
            }
            Dialect::Consul => &["flags", "Flags", "CreateIndex", "ModifyIndex", "LockIndex"],
            Dialect::Etcd => &["create_revision", "mod_revision", "version", "lease"],
            Dialect::RedisDump => &["db", "type", "size"],
        };
        known.contains(&field) || ExpiryField::named(field.as_bytes()).is_some()
    }
}

/// The fields with which `duet` describes the last write of a key. Without a version of Duet, they are the user's data.
const WRITE_FIELDS: [&str; 3] = ["version", "revision", "written_ms"];

/// The fields beside the list of records, in an answer of `etcdctl` or `duet scan`.
const CONTAINER_FIELDS: [&str; 4] = ["header", "count", "more", "age_ms"];

/// The number of field names that are kept of an object. No dialect has as many, so a longer record shows an unknown one.
const NAMES_MAX: usize = 32;

/// Facts about a file besides its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    /// The dialect, unless the file is empty.
    pub(super) dialect: Option<Dialect>,
    /// Keys with flags of Consul.
    pub(super) flagged: u64,
    /// Keys with a lease of etcd whose time is unknown. They are left out.
    pub(super) leased: u64,
    /// The highest revision of etcd.
    pub(super) revision: u64,
}

/// The jq program that makes a record of every setting in a nested document.
pub(super) const SETTINGS: &str = "paths(type != \"object\" and type != \"array\") as $p | {key: ($p | map(tostring) | \
                                   join(\"/\")), value: (getpath($p) | tostring)}";

/// Whether the first value is a record of Duet, so that the file can be written as it is read.
pub(super) fn begins_with_record(input: &RefCell<Input>) -> bool {
    let mut found = false;
    let mut sink = |_| {
        found = true;
        Err(Halt::Enough)
    };
    let mut walk = Walk::new(input, None, &mut sink);
    let mut json = serde_json::Deserializer::from_reader(Shared(input));
    let _ = Node { walk: &mut walk, outermost: true, list: false }.deserialize(&mut json);
    let dialect = walk.findings.dialect;
    found && dialect == Some(Dialect::Records)
}

/// Hands all records to `sink`. Without a `dialect`, the first record decides.
pub(super) fn read(input: Input, dialect: Option<Dialect>, sink: Sink<'_>) -> Result<Findings, Halt> {
    let input = RefCell::new(input);
    let mut walk = Walk::new(&input, dialect, sink);
    let lines = walk.read_lines()?;
    let mut json = serde_json::Deserializer::from_reader(Shared(&input));
    loop {
        match json.end() {
            Ok(()) => break,
            Err(error) if error.is_io() => return Err(io::Error::from(error).into()),
            Err(_) => input.borrow_mut().begin_record(),
        }
        let line = input.borrow_mut().line()?;
        let is_object = input.borrow().last_byte() == Some(b'{');
        let node = Node { walk: &mut walk, outermost: true, list: false };
        if let Err(error) = node.deserialize(&mut json) {
            // A record that is cut short swallows the next lines, so the parser fails at the beginning of a later record.
            let is_cut_short = is_object && error.is_syntax() && error.column() == 1;
            return Err(match walk.failure(error, lines) {
                Halt::Fault(fault) if is_cut_short && let Some(later) = fault.line.filter(|later| *later > line) => {
                    Fault::at(line, format!("the record has no end, and line {later} does not continue it")).into()
                }
                halt => halt,
            });
        }
    }
    walk.finish()
}

/// Reads from the input that the position is asked of, too.
struct Shared<'a>(&'a RefCell<Input>);

impl Read for Shared<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().read(to)
    }
}

/// Reads the fields of an object that has no records in it.
struct OneObject;

impl<'de> Visitor<'de> for OneObject {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields { flat: true, ..Fields::default() };
        while let Some(Name(name)) = map.next_key()? {
            fields.take(name, &mut map)?;
        }
        Ok(fields)
    }
}

/// Returns the fields of a text that is exactly one whole record.
fn whole_record(text: &[u8]) -> Option<Fields> {
    let mut json = serde_json::Deserializer::from_slice(text);
    let fields = json.deserialize_map(OneObject).ok()?;
    let has_list = fields.names.iter().any(|name| Dialect::of_list(name).is_some());
    (json.end().is_ok() && fields.is_whole_record() && !has_list).then_some(fields)
}

/// An error of the parser, with its line in front. The parser has begun after `skipped` lines.
fn syntax(error: serde_json::Error, key: Option<String>, skipped: u64) -> Fault {
    if error.is_io() {
        return io::Error::from(error).into();
    }
    let line = error.line() as u64;
    let column = error.column();
    let text = error.to_string();
    let why = text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text);
    // A newline where none may be counts as the first character of the next line.
    let line = skipped + if column == 0 { line.saturating_sub(1).max(1) } else { line };
    if error.is_eof() {
        return Fault::at(line, "the text ends in the middle of a record");
    }
    let column = if column == 0 { String::new() } else { format!(" at column {column}") };
    let key = key.map_or_else(String::new, |key| format!(" (key {key})"));
    let fault = Fault::at(line, format!("{why}{column}{key}"));
    if why.starts_with("invalid unicode") { Fault::code_page(line) } else { fault }
}

struct Walk<'a> {
    input: &'a RefCell<Input>,
    sink: Sink<'a>,
    findings: Findings,
    /// The first object that is no record, until the end tells whether its fields are records.
    object: Option<Object>,
    /// The database of the records of Redis.
    db: Option<u64>,
    /// Records of etcd, and those with a value.
    entries: (u64, u64),
    /// The key of a record that lacks its value.
    key: Option<String>,
    halt: Option<Halt>,
}

/// An object without a key.
struct Object {
    line: u64,
    names: Vec<String>,
    /// None of its fields is a list, an object or null.
    flat: bool,
}

impl<'a> Walk<'a> {
    fn new(input: &'a RefCell<Input>, dialect: Option<Dialect>, sink: Sink<'a>) -> Walk<'a> {
        let findings = Findings { dialect, ..Findings::default() };
        Walk { input, sink, findings, object: None, db: None, entries: (0, 0), key: None, halt: None }
    }

    /// Reads records as long as each has a line of its own, and returns the number of these lines. The parser is ten times
    /// faster with a slice than with a reader.
    fn read_lines(&mut self) -> Result<u64, Halt> {
        let mut line = Vec::new();
        let mut lines = 0;
        while self.findings.dialect != Some(Dialect::Fields) {
            let mut input = self.input.borrow_mut();
            input.begin_record();
            line.clear();
            line.extend_from_slice(input.next_line()?);
            let record = line.trim_ascii_end();
            // The other parser reads everything else, and names the faults.
            let Some(fields) = whole_record(record) else { break };

            // The position of a record is that after its last brace.
            input.consume(record.len());
            let number = input.line()?;
            drop(input);
            self.object(fields, number, true, false)?;
            self.input.borrow_mut().consume(line.len() - record.len());
            lines += 1;
        }
        Ok(lines)
    }

    fn failure(&mut self, error: serde_json::Error, skipped_lines: u64) -> Halt {
        let key = self.key.take();
        self.halt.take().unwrap_or_else(|| syntax(error, key, skipped_lines).into())
    }

    /// Keeps the reason while the parser unwinds.
    fn halt<E: serde::de::Error>(&mut self, halt: impl Into<Halt>) -> E {
        self.halt = Some(halt.into());
        E::custom("stopped")
    }

    fn emit(&mut self, record: Record, expiry: Expiry, line: u64) -> Result<(), Halt> {
        let end = self.input.borrow_mut().place()?;
        (self.sink)(Found::new(record, line, end).expiring(expiry))
    }

    /// One object, as its fields tell.
    fn object(&mut self, fields: Fields, line: u64, outermost: bool, list: bool) -> Result<(), Halt> {
        if let Some(item) = &fields.item {
            return Err(dynamo(item, &fields.names, line, list).into());
        }
        if fields.container {
            let unknown = fields.names.iter().find(|name| !CONTAINER_FIELDS.contains(&name.as_str()));
            return unknown.map_or(Ok(()), |name| Err(unknown_field(name, line, false).into()));
        }
        let dialect = match self.findings.dialect {
            Some(dialect) => dialect,
            None => match fields.dialect() {
                Some(dialect) if self.object.is_none() => dialect,
                _ if self.object.is_none() && outermost => {
                    self.object = Some(Object { line, flat: fields.flat, names: fields.names });
                    return Ok(());
                }
                _ => {
                    let first = self.object.take().unwrap_or(Object { line, flat: false, names: fields.names });
                    return Err(keyless(&first, list).into());
                }
            },
        };
        self.findings.dialect = Some(dialect);
        let is_known = |name: &str| dialect.knows(name) || fields.has_stamp && WRITE_FIELDS.contains(&name);
        if let Some(name) = fields.names.iter().find(|name| !is_known(name)) {
            return Err(unknown_field(name, line, list).into());
        }

        let expiry = fields.expiry(dialect).map_err(|why| Fault::at(line, why))?;
        self.findings.revision = self.findings.revision.max(fields.revision.unwrap_or_default());
        let may_expire_early = fields.may_expire_early && expiry.at_ms.is_some();
        let records = self.records(fields, dialect, line, list)?;
        records.into_iter().try_for_each(|record| self.emit(Record { may_expire_early, ..record }, expiry, line))
    }

    /// Returns the records of an object. A set or a hash of Redis has one for each element.
    fn records(&mut self, fields: Fields, dialect: Dialect, line: u64, list: bool) -> Result<Vec<Record>, Halt> {
        let each = if list { ".[] | " } else { "" };
        let Fields { key, value, flags, lease, kind, db, typed, .. } = fields;
        let plain = |key, value| Ok(vec![Record::plain(key, value)]);
        let key = match key.ok_or_else(|| Fault::at(line, "the record has no key"))? {
            Cell::Text(key) => key,
            other => {
                let fault = Fault::at(line, format!("the key is {}; expected a string", other.kind()));
                return Err(fault.filter(&format!("{each}.key |= tostring")).into());
            }
        };
        let name = Named(key.clone());
        let decoded = |text: &Bytes| {
            let why = || format!("key {name}: the value is not valid base64, as {dialect:?} writes it");
            let plain = || Fault::at(line, why()).filter(&format!("{each}{{key, value}}"));
            STANDARD.decode(text).map(Bytes::from).map_err(|_| plain())
        };
        match (dialect, value) {
            (Dialect::Consul, Some(Cell::Text(value))) => {
                self.findings.flagged += u64::from(flags.is_some_and(|flags| flags != 0.0));
                plain(key, decoded(&value)?)
            }
            (Dialect::Consul, None | Some(Cell::Null)) => plain(key, Bytes::new()),
            (Dialect::Etcd, value @ (None | Some(Cell::Text(_)))) => {
                self.entries.0 += 1;
                self.entries.1 += u64::from(value.is_some());
                let value = if let Some(Cell::Text(value)) = value { decoded(&value)? } else { Bytes::new() };
                let key = STANDARD.decode(&key).map_err(|_| Fault::at(line, "the key is not valid base64"))?;
                if lease.is_some_and(|lease| lease != 0.0) {
                    self.findings.leased += 1;
                    return Ok(Vec::new());
                }
                plain(key.into(), value)
            }
            (Dialect::RedisDump, value) => {
                if self.db.is_some() && db != self.db {
                    let why = format!("key {name} is from another database of Redis than the keys before it");
                    let program = format!("{each}select(.db == {})", self.db.unwrap_or_default());
                    return Err(Fault::at(line, why).filter(&program).into());
                }
                self.db = db;
                match (kind.as_deref(), value) {
                    (Some("string"), Some(Cell::Text(value))) => plain(key, value),
                    (Some("set"), Some(Cell::List(members))) => Ok(members
                        .into_iter()
                        .map(|name| element(Element::member(key.clone(), name), Bytes::new()))
                        .collect()),
                    (Some("hash"), Some(Cell::Object(fields))) => Ok(fields
                        .into_iter()
                        .map(|(name, value)| element(Element::field(key.clone(), name), value))
                        .collect()),
                    (kind, _) => {
                        let why = format!(
                            "key {name} is a {} of Redis, and only strings, sets and hashes can be imported as they are. The \
                             command below stores all but strings as JSON text; to leave out the others, use the program \
                             {each}select(.type | IN(\"string\", \"set\", \"hash\"))",
                            kind.unwrap_or("value without a type")
                        );
                        Err(Fault::at(line, why)
                            .filter(&format!("{each}{{key, ttl, value: (.value | tostring)}}"))
                            .into())
                    }
                }
            }
            (_, Some(Cell::Text(value))) => match typed.check_plain(kind.as_deref()) {
                Ok(()) => plain(key, value),
                Err(why) => Err(Fault::at(line, format!("key {name}{why}")).into()),
            },
            (_, None) => match typed.record(key, kind.as_deref()) {
                Ok(record) => Ok(vec![record]),
                Err(why) => Err(Fault::at(line, format!("key {name}{why}")).into()),
            },
            (_, Some(Cell::Null)) => {
                let why = format!("key {name}: the value is null. The command below leaves out such keys");
                Err(Fault::at(line, why).filter(&format!("{each}select(.value != null)")).into())
            }
            (_, Some(other)) => {
                let why = format!(
                    "key {name}: the value is {}; expected a string or {{\"base64\": \"…\"}}. The command below \
                     stores it as JSON text",
                    other.kind()
                );
                Err(Fault::at(line, why).filter(&format!("{each}.value |= tostring")).into())
            }
        }
    }

    fn finish(mut self) -> Result<Findings, Halt> {
        if let Some(object) = self.object {
            if !object.flat {
                let why =
                    "the file is one object and no list of records. The command below stores each setting in it";
                return Err(Fault::at(object.line, why).filter(SETTINGS).into());
            }
            self.findings.dialect = Some(Dialect::Fields);
        }
        if let (1.., 0) = self.entries {
            let why = "no key has a value, as after etcdctl get --keys-only. Export them without that option. The \
                       command below stores empty values";
            return Err(Fault::new(why).filter(".kvs[] | {key: {base64: .key}, value: \"\"}").into());
        }
        Ok(self.findings)
    }
}

/// A field that the import would drop.
fn unknown_field(name: &str, line: u64, list: bool) -> Fault {
    let each = if list { ".[] | " } else { "" };
    let advice = match name {
        "flags" | "Flags" => {
            "Consul writes a whole number there, before the value, so this is not taken for its export"
        }
        _ => "An expiry belongs in \"expires_ms\", \"ttl\" or \"ttl_ms\"",
    };
    let shown = shorten(name.as_bytes(), 40);
    let why = format!("Duet has no place for the field {shown:?}. {advice}. The command below leaves the field out");
    Fault::at(line, why).filter(&format!("{each}del({})", path(name)))
}

/// Objects whose key only their owner knows.
fn keyless(object: &Object, list: bool) -> Fault {
    let each = if list { ".[] | " } else { "" };
    let Some(first) = object.names.first() else {
        return Fault::at(object.line, "the object is empty; expected {\"key\": …, \"value\": …}");
    };
    let why = format!(
        "the object has no field \"key\", but {}. Choose the field that is the key; the command below takes {first} and \
         stores the whole object as the value",
        object.names.iter().take(5).map(|name| format!("{name:?}")).collect::<Vec<_>>().join(", "),
    );
    Fault::at(object.line, why).filter(&format!("{each}{{key: ({} | tostring), value: tojson}}", path(first)))
}

/// Records of DynamoDB, whose values have types.
fn dynamo(item: &serde_json::Value, names: &[String], line: u64, list: bool) -> Fault {
    // The table's key is usually a string, and called so.
    let text = |value: &serde_json::Value| value.get("S").is_some();
    let attributes = item.as_object().into_iter().flatten();
    let key = attributes.clone().find(|(_, value)| text(value)).or_else(|| attributes.clone().next());
    let (name, kind) = key.map_or(("pk", "S"), |(name, value)| (name.as_str(), if text(value) { "S" } else { "N" }));
    let why = format!(
        "the file is an export of DynamoDB, and only you know which attribute is the key. The command below takes \
         {name:?} and stores the other attributes as JSON text"
    );
    let each = match (list, names.iter().any(|name| name == "Items")) {
        (_, true) => ".Items[]",
        (true, _) => ".[] | .Item",
        _ => ".Item",
    };
    let key = path(name);
    Fault::at(line, why).filter(&format!("{each} | {{key: {key}.{kind}, value: (del({key}) | tojson)}}"))
}

/// The path of a field in jq.
fn path(name: &str) -> String {
    let plain = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if plain { format!(".{name}") } else { format!(".[{}]", serde_json::Value::from(name)) }
}

/// A value outside or within a list.
struct Node<'w, 'a> {
    walk: &'w mut Walk<'a>,
    /// It stands in nothing else.
    outermost: bool,
    /// It stands in a list that the file consists of.
    list: bool,
}

impl<'de> DeserializeSeed<'de> for Node<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Node<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record such as {\"key\": \"a\", \"value\": \"1\"}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        if !self.outermost {
            return Err(A::Error::invalid_type(serde::de::Unexpected::Seq, &self));
        }
        while list.next_element_seed(Node { walk: self.walk, outermost: false, list: true })?.is_some() {
            self.walk.input.borrow_mut().begin_record();
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Node { walk, outermost, list } = self;
        let line = walk.input.borrow_mut().line().map_err(|error| walk.halt::<A::Error>(error))?;
        let mut fields = Fields { flat: true, ..Fields::default() };
        let dialect = walk.findings.dialect;
        while let Some(Name(name)) = map.next_key()? {
            if outermost && dialect == Some(Dialect::Fields) {
                let Some(value) = setting(map.next_value()?) else {
                    let name = shorten(name.as_bytes(), 40);
                    let why = format!("key {name}: the number may lose digits; put it in quotes");
                    return Err(walk.halt(Fault::at(line, why)));
                };
                let place = walk.input.borrow_mut().line().map_err(Halt::from);
                place
                    .and_then(|line| walk.emit(Record::plain(name.into(), value), Expiry::default(), line))
                    .map_err(|halt| walk.halt::<A::Error>(halt))?;
                walk.input.borrow_mut().begin_record();
                continue;
            }
            let container = Dialect::of_list(&name);
            if outermost && container.is_some() && fields.key.is_none() && (dialect.is_none() || dialect == container)
            {
                walk.findings.dialect = container;
                map.next_value_seed(Contained(walk))?;
                fields.container = true;
                continue;
            }
            fields.take(name, &mut map)?;
        }
        if outermost && dialect == Some(Dialect::Fields) {
            return Ok(());
        }
        // etcdctl leaves out the list if it found no key.
        fields.container |= outermost
            && fields.has_etcd_header
            && fields.names.iter().all(|name| CONTAINER_FIELDS.contains(&&**name));
        if fields.container && fields.more {
            let why = match walk.findings.dialect {
                Some(Dialect::Scan) => {
                    "the file has only the first keys of a namespace; write all of them with duet export"
                }
                _ => "the file has only the first keys of an etcd; export all of them without --limit",
            };
            return Err(walk.halt(Fault::at(line, why)));
        }
        let record = match walk.findings.dialect {
            None => fields.dialect() == Some(Dialect::Records),
            Some(dialect) => matches!(dialect, Dialect::Records | Dialect::Scan) && !fields.container,
        };
        // The parser adds the column.
        if record && !fields.is_whole_record() {
            walk.key = fields.key.as_ref().and_then(Cell::text).map(|key| shorten(key, 40));
            return Err(A::Error::missing_field(if fields.key.is_none() { "key" } else { "value" }));
        }
        walk.object(fields, line, outermost, list).map_err(|halt| walk.halt(halt))
    }
}

/// Returns the text of a field of the only object, if the parser has kept it as the file spells it.
fn setting(value: serde_json::Value) -> Option<Bytes> {
    if value.is_boolean() || value.is_i64() || value.is_u64() {
        return Some(value.to_string().into());
    }
    Cell::deserialize(value).ok()?.text().cloned()
}

/// The list in an answer of `etcdctl` or `duet scan`.
struct Contained<'w, 'a>(&'w mut Walk<'a>);

impl<'de> DeserializeSeed<'de> for Contained<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Contained<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of records")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(Node { walk: self.0, outermost: false, list: false })?.is_some() {
            self.0.input.borrow_mut().begin_record();
        }
        Ok(())
    }
}

/// The fields of an object that tell what it is.
#[derive(Default)]
struct Fields {
    key: Option<Cell>,
    value: Option<Cell>,
    flags: Option<f64>,
    lease: Option<f64>,
    /// The fields that give an expiry.
    expiries: Vec<(ExpiryField, Cell)>,
    may_expire_early: bool,
    /// Its field `version` is a version of Duet.
    has_stamp: bool,
    db: Option<u64>,
    kind: Option<String>,
    typed: TypedFields,
    /// Its highest revision of etcd.
    revision: Option<u64>,
    /// There are more keys than the answer has.
    more: bool,
    /// It has the header of an answer of etcd.
    has_etcd_header: bool,
    /// An item of DynamoDB.
    item: Option<serde_json::Value>,
    /// Its records stood in a list in it.
    container: bool,
    /// The first names, and whether no field is a list, an object or null.
    names: Vec<String>,
    flat: bool,
}

impl Fields {
    fn take<'de, A: MapAccess<'de>>(&mut self, name: String, map: &mut A) -> Result<(), A::Error> {
        // .NET and Consul's HTTP API write Key and Value.
        let slot = match &*name {
            "key" | "Key" => Some((&mut self.key, "key")),
            "value" | "Value" => Some((&mut self.value, "value")),
            _ => None,
        };
        if let Some((slot, field)) = slot {
            return match slot.replace(map.next_value()?) {
                Some(_) => Err(A::Error::duplicate_field(field)),
                None => Ok(()),
            };
        }
        if matches!(&*name, "Item" | "Items") && self.key.is_none() {
            let item: serde_json::Value = map.next_value()?;
            self.item = item.get(0).cloned().or(Some(item)).filter(serde_json::Value::is_object);
            self.flat = false;
        } else {
            let cell: Cell = map.next_value()?;
            self.flat &= matches!(cell, Cell::Text(_) | Cell::Number(_) | Cell::Bool(_));
            match (&*name, cell) {
                // Other files have flags, too, and many of their words would pass for base64.
                ("flags" | "Flags", Cell::Number(flags))
                    if flags >= 0.0 && flags.fract() == 0.0 && self.value.is_none() =>
                {
                    self.flags = Some(flags)
                }
                ("header", Cell::Object(_) | Cell::Other("an object")) => self.has_etcd_header = true,
                ("lease", Cell::Number(lease)) => self.lease = Some(lease),
                ("may_expire_early", Cell::Bool(is_marked)) => self.may_expire_early = is_marked,
                ("version", Cell::Text(text)) => {
                    self.has_stamp = str::from_utf8(&text).is_ok_and(|text| text.parse::<Stamp>().is_ok());
                }
                ("db", Cell::Number(db)) => self.db = Some(db as u64),
                ("type", Cell::Text(kind)) => self.kind = String::from_utf8(kind.into()).ok(),
                ("mod_revision" | "create_revision", Cell::Number(at)) => {
                    self.revision = self.revision.max(Some(at as u64))
                }
                ("more", Cell::Bool(more)) => self.more = more,
                (name, cell) => match ExpiryField::named(name.as_bytes()) {
                    Some(field) => self.expiries.push((field, cell)),
                    None => self.typed.take(name, cell),
                },
            }
        }
        if self.names.len() < NAMES_MAX {
            self.names.push(name);
        }
        Ok(())
    }

    fn is_whole_record(&self) -> bool {
        self.key.is_some() && (self.value.is_some() || !self.typed.is_empty() || self.kind.is_some())
    }

    /// Returns the expiry of the record.
    fn expiry(&self, dialect: Dialect) -> Result<Expiry, String> {
        let mut given = self.expiries.iter().filter(|(_, cell)| *cell != Cell::Null);
        match (given.next(), given.next()) {
            (None, _) => Ok(Expiry::default()),
            // Redis answers 0 for a key in its last moment, and -2 afterwards.
            (Some((_, Cell::Number(0.0 | -2.0))), None) if dialect == Dialect::RedisDump => {
                Ok(Expiry { at_ms: None, ttl: Some(Duration::ZERO) })
            }
            (Some((field, cell)), None) => field.parse_json(cell),
            _ => Err("the record has several of \"expires_ms\", \"ttl\" and \"ttl_ms\"; keep one of them".into()),
        }
    }

    /// The dialect of a record with these fields; `None` if it has neither key nor value.
    fn dialect(&self) -> Option<Dialect> {
        let known = self.key.is_some();
        Some(match () {
            () if known && self.revision.is_some() => Dialect::Etcd,
            () if known && self.flags.is_some() => Dialect::Consul,
            () if known && self.kind.is_some() && !self.expiries.is_empty() && self.db.is_some() => {
                Dialect::RedisDump
            }
            () if known || self.value.is_some() => Dialect::Records,
            () => return None,
        })
    }
}

/// The name of a field.
struct Name(String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Name, D::Error> {
        String::deserialize(json).map(Name)
    }
}
