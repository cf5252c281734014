//! Identifiers and names. Each kind is a type of its own, so that they cannot be confused.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map($name)
            }
        }
    };
}

id! {
    /// The id of a node. The catalog assigns ids from 1 on and never reuses them. A node that lost
    /// its disk gets a new id. Zero means no node.
    NodeId(u32)
}
id! {
    /// The id of a namespace. If a name is deleted and created again, the new namespace has a new
    /// id.
    NamespaceId(u64)
}
id! {
    /// The number of an epoch: the period between two changes of a namespace's mode. The first is
    /// 1.
    Epoch(u32)
}
id! {
    /// The number of a node's start on its disk, from 1 on. The node stores it before it sends
    /// anything.
    Boot(u64)
}
id! {
    /// The id of a node's data, drawn at random when the node first starts on a disk. If it
    /// changes, the node has forgotten all its promises.
    DiskId(u64)
}

impl NamespaceId {
    /// The strong namespace with the catalog.
    pub const SYSTEM: NamespaceId = NamespaceId(0);
    /// The id of the first namespace that a user creates.
    pub const FIRST_USER: NamespaceId = NamespaceId(1);
}

/// The id of an epoch of a namespace. A node has at most one replica with it: a Raft group's or an eventual one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EpochId {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The epoch.
    pub epoch: Epoch,
}

impl EpochId {
    /// Returns the ids of all epochs of a namespace.
    #[must_use]
    pub fn all_of(namespace: NamespaceId) -> std::ops::RangeInclusive<EpochId> {
        EpochId { namespace, epoch: Epoch(0) }..=EpochId { namespace, epoch: Epoch(u32::MAX) }
    }
}

impl fmt::Display for EpochId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.epoch)
    }
}

impl Epoch {
    /// The first epoch of a namespace.
    pub const FIRST: Epoch = Epoch(1);

    /// Returns the next epoch.
    #[must_use]
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

/// A name is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{what} {name:?} is not valid: use 1 to {max} characters of a-z, 0-9, '.', '_' and '-'")]
pub struct InvalidName {
    /// The kind of name.
    pub what: String,
    /// The name, cut after 160 characters.
    pub name: String,
    /// The greatest length, in bytes.
    pub max: usize,
}

/// The parser of a kind of name, for serde.
struct NameVisitor<T>(fn(&str) -> Result<T, InvalidName>);

impl<T> de::Visitor<'_> for NameVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        self.0(text).map_err(E::custom)
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $max:expr) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $name(std::sync::Arc<str>);

        impl $name {
            /// Checks a name.
            ///
            /// # Errors
            /// [`InvalidName`] if it is empty or too long, or has a character outside
            /// `[a-z0-9._-]`.
            pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidName> {
                let name = name.as_ref();
                let fits = (1..=$max).contains(&name.len());
                if fits && name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-')) {
                    Ok($name(name.into()))
                } else {
                    Err(InvalidName { what: $what.into(), name: name.chars().take(160).collect(), max: $max })
                }
            }

            /// Returns the name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        // Each request has a name, so neither direction makes a `String`.
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor($name::from_str))
            }
        }

impl TryFrom<String> for $name {
            type Error = InvalidName;

            fn try_from(name: String) -> Result<Self, InvalidName> {
                $name::new(name)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.as_ref().to_owned()
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, InvalidName> {
                $name::new(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name! {
    /// The name of a namespace.
    NamespaceName, "namespace name", limits::NAMESPACE_NAME
}
name! {
    /// The name of a cluster. Every certificate of the cluster contains it.
    ClusterName, "cluster name", limits::CLUSTER_NAME
}

name! {
    /// The name of a zone: a rack or a data centre, whose nodes may fail together.
    Zone, "zone name", limits::ZONE_NAME
}

impl Zone {
    /// Reads a zone as people and labels write it: the case does not matter, and an empty text is no zone.
    ///
    /// # Errors
    /// If the text is no name.
    pub fn from_label(text: &str) -> Result<Option<Zone>, InvalidName> {
        Some(text.trim()).filter(|text| !text.is_empty()).map(|text| Zone::new(text.to_lowercase())).transpose()
    }
}

impl NamespaceName {
    /// The name of the catalog's namespace. Clients cannot write to it.
    pub const SYSTEM: &'static str = "_system";

    /// Returns the name of the catalog's namespace.
    #[must_use]
    pub fn system() -> NamespaceName {
        NamespaceName(Self::SYSTEM.into())
    }

    /// Returns whether this is the catalog's namespace.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.as_str() == Self::SYSTEM
    }
}

impl NamespaceId {
    /// Returns the part of a namespace if all are divided into several. Ids are given out in order, so the parts have
    /// the same size.
    #[must_use]
    pub fn part(self, parts: usize) -> usize {
        (self.0 % parts.max(1) as u64) as usize
    }
}

/// One process of a node. A copied disk has the same boot number as its original, so only the
/// random word tells their processes apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Process {
    /// The number of the start.
    pub boot: Boot,
    /// A random number for each start.
    pub word: u64,
}

/// The permissions of a client certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May read and write data, and read the topology.
    Client,
    /// May do everything, including administration.
    Admin,
    /// A site of this cluster. It may hold and write the keys that it was granted, also if the cluster is open.
    Site,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Client => "client",
            Role::Admin => "admin",
            Role::Site => "site",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        for good in ["a", "orders", "a.b_c-9", &"x".repeat(128)] {
            assert!(NamespaceName::new(good).is_ok(), "{good}");
        }
        for bad in ["", "Orders", "a b", "ä", "a/b", &"x".repeat(129)] {
            assert!(NamespaceName::new(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_decoded_name_is_checked_too() {
        let bytes = postcard::to_stdvec("No Good").unwrap();
        assert!(postcard::from_bytes::<NamespaceName>(&bytes).is_err());
    }
}
