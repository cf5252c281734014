//! A last field before which an entry may end. A marker byte precedes it, so that a damaged field does not read as absent.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

const MARKER: u8 = 4;

pub(super) fn serialize<T: Serialize, S: Serializer>(field: &T, out: S) -> Result<S::Ok, S::Error> {
    (MARKER, field).serialize(out)
}

pub(super) fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(rest: D) -> Result<T, D::Error> {
    match <(u8, IfIntact<T>)>::deserialize(rest) {
        Ok((MARKER, IfIntact(Some(field)))) => Ok(field),
        Ok(_) => Err(D::Error::custom("the last field is damaged")),
        // Only the marker can fail, and only if no byte is left.
        Err(_) => Ok(T::default()),
    }
}

struct IfIntact<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for IfIntact<T> {
    fn deserialize<D: Deserializer<'de>>(rest: D) -> Result<Self, D::Error> {
        Ok(IfIntact(T::deserialize(rest).ok()))
    }
}
