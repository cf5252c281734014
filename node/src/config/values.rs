//! Reads single values from texts or TOML, and checks each one by itself.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    ops::Range,
};

use duet_proto::{ClusterName, Mode, NamespaceName, NodeId, Zone, check_address, limits};
use toml::{
    Spanned,
    de::{DeString, DeValue},
};
use tracing_subscriber::{EnvFilter, filter::LevelFilter};

use super::keys::{Key, Kind};

/// A checked value.
#[derive(Clone, Debug)]
pub(super) enum Value {
    /// A path, an address, a word or directives.
    Text(String),
    Cluster(ClusterName),
    /// An address, or `None` for `off`.
    Socket(Option<SocketAddr>),
    Number(u64),
    Founders(BTreeMap<NodeId, String>),
    Modes(BTreeMap<NamespaceName, Mode>),
    Namespaces(BTreeMap<String, NamespaceName>),
    Listeners(BTreeMap<SocketAddr, Option<NamespaceName>>),
}

/// The reason why a value is wrong, and the part of it that is wrong.
#[derive(Debug)]
pub(super) struct Wrong {
    pub(super) span: Option<Range<usize>>,
    pub(super) why: String,
}

impl From<String> for Wrong {
    fn from(why: String) -> Wrong {
        Wrong { span: None, why }
    }
}

/// The value, or all of its faults.
pub(super) type Read = Result<Value, Vec<Wrong>>;

/// Reads the value of a flag or a variable.
pub(super) fn from_text(key: &Key, text: &str) -> Read {
    let pairs = |shape: &str| -> Vec<Result<Pair, Wrong>> {
        let part = |part: &str| match part.split_once('=') {
            Some((name, value)) => Ok(Pair { span: None, name: name.trim().into(), value: value.trim().into() }),
            None => Err(format!("{part:?} is not valid: expected {shape}").into()),
        };
        text.split(',').filter(|text| !text.trim().is_empty()).map(part).collect()
    };
    match key.kind {
        Kind::Founders => founders(pairs("ID=HOST:PORT")),
        Kind::Modes => modes(pairs("NAME=MODE")),
        Kind::Namespaces(_) | Kind::Listeners => {
            namespaces(key.kind, pairs(key.placeholder().trim_end_matches(",…")))
        }
        _ => one(key.kind, text).map_err(|why| vec![why.into()]),
    }
}

/// Reads a value that is not a list.
fn one(kind: Kind, text: &str) -> Result<Value, String> {
    match kind {
        // Kubernetes sets an empty variable for a missing label.
        _ if text.is_empty() && !matches!(kind, Kind::Zone) => Err("the value is empty".into()),
        Kind::Cluster => ClusterName::new(text).map(Value::Cluster).map_err(|error| error.to_string()),
        Kind::Zone => Zone::from_label(text).map(|_| Value::Text(text.to_owned())).map_err(|error| error.to_string()),
        Kind::Path | Kind::Users => Ok(Value::Text(text.to_owned())),
        Kind::Address => address(text).map(|()| Value::Text(text.to_owned())),
        Kind::Centre => match text.split(',').try_for_each(|one| duet_proto::sites::check_centre(one.trim())) {
            Ok(()) => Ok(Value::Text(text.to_owned())),
            Err(error) => Err(error.to_string()),
        },
        Kind::Directives => directives(text).map(|()| Value::Text(text.to_owned())),
        Kind::Socket => match text.parse::<SocketAddr>() {
            Ok(found) => socket(found),
            Err(_) => Err(format!("{text:?} is not valid: expected IP:PORT, as in 0.0.0.0:7400")),
        },
        Kind::Loopback if text == "off" => Ok(Value::Socket(None)),
        Kind::Loopback => match text.parse::<SocketAddr>() {
            Ok(found) if found.ip().is_loopback() => socket(found),
            Ok(found) => Err(format!(
                "{found} is not a loopback address such as 127.0.0.1; only this machine may use it, because \
                 it is not encrypted"
            )),
            Err(_) => Err(format!("{text:?} is not valid: expected IP:PORT, as in 127.0.0.1:7401, or `off`")),
        },
        Kind::Number { min, max, .. } => {
            let number = text.parse().map_err(|_| format!("{text:?} is not a whole number"))?;
            if (min..=max).contains(&number) {
                Ok(Value::Number(number))
            } else {
                Err(format!("{number} is out of range: expected {min} to {max}"))
            }
        }
        Kind::Choice(words) if words.contains(&text) => Ok(Value::Text(text.to_owned())),
        Kind::Choice(words) => Err(format!("{text:?} is not valid: expected {}", words.join(" or "))),
        Kind::Founders | Kind::Modes | Kind::Namespaces(_) | Kind::Listeners => Err("expected a list".into()),
    }
}

/// Checks the directives of a log filter. A misspelled level would become a target and silence all
/// other lines.
fn directives(text: &str) -> Result<(), String> {
    let strange = |part: &&str| !part.is_empty() && !part.contains('=') && part.parse::<LevelFilter>().is_err();
    if let Some(word) = text.split(',').find(strange) {
        return Err(format!("{word:?} is not valid: expected off, error, warn, info, debug, trace, or TARGET=LEVEL"));
    }
    EnvFilter::try_new(text).map(drop).map_err(|error| error.to_string())
}

fn socket(found: SocketAddr) -> Result<Value, String> {
    if found.port() == 0 {
        return Err("port 0 is not allowed, because the port would change at every start".to_owned());
    }
    Ok(Value::Socket(Some(found)))
}

/// Checks a `HOST:PORT` that other nodes can reach. The host may be a name.
pub(super) fn address(text: &str) -> Result<(), String> {
    if text.parse::<SocketAddr>().is_ok_and(|found| found.ip().is_unspecified()) {
        return Err(format!("other nodes cannot reach {text}: set a HOST:PORT that they can reach"));
    }
    check_address(text).map_err(|error| error.to_string())
}

/// Returns the IP address, unless the host is a name.
pub(super) fn literal(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip())
}

/// Reads a value of the file.
pub(super) fn from_toml(key: &Key, value: &Spanned<DeValue<'_>>) -> Read {
    let expected = |what: &str| Err(vec![Wrong::from(format!("expected {what}"))]);
    match (key.kind, value.get_ref()) {
        (Kind::Founders, DeValue::Array(list)) => founders(list.iter().flat_map(founder).collect()),
        (Kind::Founders, _) => expected("a list of [[founders]] tables with id and address"),
        (Kind::Modes, DeValue::Table(table)) => {
            modes(table.iter().map(|entry| text(entry, "\"strong\" or \"eventual\"")).collect())
        }
        (Kind::Namespaces(_) | Kind::Listeners, DeValue::Table(table)) => {
            namespaces(key.kind, table.iter().map(|entry| text(entry, "the name of a namespace in quotes")).collect())
        }
        (Kind::Namespaces(_) | Kind::Listeners, _) => expected("a table of names and namespaces"),
        (Kind::Modes, _) => expected("a table of names and modes"),
        (Kind::Number { .. }, DeValue::Integer(number)) if number.radix() == 10 => {
            from_text(key, &plain(number.as_str()))
        }
        (Kind::Number { .. }, _) => expected("a decimal whole number"),
        (_, DeValue::String(text)) => from_text(key, text),
        _ => expected("text in quotes"),
    }
}

/// Removes the underscores that TOML allows in numbers.
fn plain(number: &str) -> String {
    number.replace('_', "")
}

/// An entry of a list.
struct Pair {
    span: Option<Range<usize>>,
    name: String,
    value: String,
}

impl Pair {
    fn wrong(&self, why: String) -> Wrong {
        Wrong { span: self.span.clone(), why }
    }
}

/// Reads an entry of a table whose values are texts.
fn text((name, value): (&Spanned<DeString<'_>>, &Spanned<DeValue<'_>>), expected: &str) -> Result<Pair, Wrong> {
    let span = Some(name.span());
    match value.get_ref() {
        DeValue::String(value) => Ok(Pair { span, name: name.get_ref().to_string(), value: value.to_string() }),
        // TOML reads `a.b = "strong"` as a table `a`.
        _ => {
            let why = format!("{:?}: expected {expected}; a name that contains a dot needs quotes", name.get_ref());
            Err(Wrong { span, why })
        }
    }
}

/// Reads one `[[founders]]` table, or returns all of its faults.
fn founder(entry: &Spanned<DeValue<'_>>) -> Vec<Result<Pair, Wrong>> {
    let wrong = |span: Range<usize>, why: &str| Err(Wrong { span: Some(span), why: why.into() });
    let DeValue::Table(table) = entry.get_ref() else {
        return vec![wrong(entry.span(), "expected a [[founders]] table")];
    };
    let misfits: Vec<Result<Pair, Wrong>> = table.iter().filter_map(misfit).map(Err).collect();
    if !misfits.is_empty() {
        return misfits;
    }
    let field = |field: &str| table.iter().find(|(name, _)| name.get_ref() == field).map(|(_, value)| value);
    vec![match (field("id").map(Spanned::get_ref), field("address")) {
        (Some(DeValue::Integer(id)), Some(address)) => {
            let value = address.get_ref().as_str().unwrap_or_default().to_owned();
            Ok(Pair { span: Some(address.span()), name: plain(id.as_str()), value })
        }
        (None, _) => wrong(entry.span(), "this founder has no `id`"),
        _ => wrong(entry.span(), "this founder has no `address`"),
    }]
}

/// Checks the name and the type of a field in a `[[founders]]` table.
fn misfit((name, value): (&Spanned<DeString<'_>>, &Spanned<DeValue<'_>>)) -> Option<Wrong> {
    let wrong = |span, why: String| Some(Wrong { span: Some(span), why });
    match (name.get_ref().as_ref(), value.get_ref()) {
        ("id", DeValue::Integer(_)) | ("address", DeValue::String(_)) => None,
        ("id", _) => wrong(value.span(), "`id`: expected a whole number".into()),
        ("address", _) => wrong(value.span(), "`address`: expected text in quotes".into()),
        (other, _) => {
            wrong(name.span(), format!("unknown key {other:?} in [[founders]]: expected `id` and `address`"))
        }
    }
}

/// Passes all readable pairs to `add`, and returns all faults.
fn collect(
    list: Vec<Result<Pair, Wrong>>,
    mut add: impl FnMut(&Pair) -> Result<(), String>,
) -> Result<(), Vec<Wrong>> {
    let faults: Vec<Wrong> = list
        .into_iter()
        .filter_map(|pair| pair.and_then(|pair| add(&pair).map_err(|why| pair.wrong(why))).err())
        .collect();
    if faults.is_empty() { Ok(()) } else { Err(faults) }
}

fn founders(list: Vec<Result<Pair, Wrong>>) -> Read {
    let mut found: BTreeMap<NodeId, String> = BTreeMap::new();
    // The same address can be written in several ways.
    let normal = |text: &str| text.parse::<SocketAddr>().map_or_else(|_| text.to_lowercase(), |a| a.to_string());
    collect(list, |Pair { name, value, .. }| {
        let node: NodeId = name.parse().map_err(|_| format!("{name:?} is not a node id: expected a number"))?;
        if node.0 == 0 {
            return Err("a node id must be 1 or higher".into());
        }
        if node.0 > limits::FOUNDER_ID {
            return Err(format!("a founder's id must be at most {}", limits::FOUNDER_ID));
        }
        address(value)?;
        if let Some((other, _)) = found.iter().find(|(_, known)| normal(known) == normal(value)) {
            return Err(format!("founders {other} and {node} have the same address {value}"));
        }
        match found.insert(node, value.clone()) {
            Some(_) => Err(format!("founder {node} is listed twice")),
            None => Ok(()),
        }
    })?;
    match found.len() {
        0 => Err(vec![Wrong::from("the list of founders is empty".to_owned())]),
        count if count > limits::MEMBERS => {
            Err(vec![format!("{count} founders are listed, but at most {} are allowed", limits::MEMBERS).into()])
        }
        _ => Ok(Value::Founders(found)),
    }
}

fn modes(list: Vec<Result<Pair, Wrong>>) -> Read {
    let mut found = BTreeMap::new();
    collect(list, |pair| {
        let name: NamespaceName = pair.name.parse().map_err(|error| format!("{error}"))?;
        let mode: Mode = pair.value.parse().map_err(|error| format!("namespace {name}: {error}"))?;
        match found.insert(name.clone(), mode) {
            Some(_) => Err(format!("namespace {name} is listed twice")),
            None => Ok(()),
        }
    })?;
    Ok(Value::Modes(found))
}

/// Reads names with a namespace for each.
fn namespaces(kind: Kind, list: Vec<Result<Pair, Wrong>>) -> Read {
    let mut found = BTreeMap::new();
    let mut listeners = BTreeMap::new();
    collect(list, |pair| {
        let twice = || Err(format!("{} is listed twice", pair.name));
        let namespace = || pair.value.parse::<NamespaceName>().map_err(|error| format!("{}: {error}", pair.name));
        if !matches!(kind, Kind::Listeners) {
            if pair.name.is_empty() {
                return Err("a name is empty".into());
            }
            let before = found.insert(pair.name.to_lowercase(), namespace()?);
            return if before.is_some() { twice() } else { Ok(()) };
        }
        let Value::Socket(Some(address)) = one(Kind::Socket, &pair.name)? else { return twice() };
        let namespace = if pair.value.is_empty() { None } else { Some(namespace()?) };
        if listeners.insert(address, namespace).is_some() { twice() } else { Ok(()) }
    })?;
    Ok(if matches!(kind, Kind::Listeners) { Value::Listeners(listeners) } else { Value::Namespaces(found) })
}
