//! The forms that bytes, numbers and times have in requests and in JSON.

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use duet_client::{KeyRange, LeaseId};
use duet_proto::{Lifetime, readable::parse_lifetime};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, MapAccess, Visitor, value::MapAccessDeserializer},
};
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{OneOfBuilder, Ref, RefOr, Schema},
};

use crate::problem::Problem;

/// Bytes in JSON: a string if they are UTF-8, and otherwise an object with `base64`.
#[derive(Clone, Default)]
pub(crate) struct Text(pub(crate) Bytes);

/// Bytes that need not be UTF-8.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Base64 {
    base64: String,
}

/// A whole number, or a string with one. JavaScript would round a large number.
pub(crate) struct Number(pub(crate) i64);

/// A time such as `500ms`, `30s` or `7d`, or `never`.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(value_type = String, example = "30s")]
pub(crate) struct Ttl(pub(crate) Option<u64>);

/// The id of a lease, in hexadecimal digits.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(try_from = "String")]
#[schema(as = LeaseId, value_type = String)]
pub(crate) struct LeaseName(pub(crate) LeaseId);

/// The consistency of a namespace.
#[derive(ToSchema)]
#[schema(as = Mode, rename_all = "lowercase")]
#[expect(dead_code, reason = "it only describes duet_client::Mode")]
pub(crate) enum ModeName {
    Strong,
    Eventual,
}

/// Returns the lifetime of a value.
pub(crate) fn lifetime(ttl: Option<Ttl>, lease: Option<LeaseName>) -> Result<Lifetime, Problem> {
    match (ttl, lease) {
        (Some(_), Some(_)) => Err(Problem::invalid("give either ttl or lease, not both")),
        (_, Some(LeaseName(lease))) => Ok(Lifetime::Lease(lease)),
        _ => Ok(ttl.and_then(|ttl| ttl.0).map_or(Lifetime::Unlimited, Lifetime::Millis)),
    }
}

/// Returns the keys that `key`, `prefix`, `from` and `to` select.
pub(crate) fn range(selection: [Option<Bytes>; 4]) -> Result<KeyRange, Problem> {
    match selection {
        [Some(key), None, None, None] => Ok(KeyRange::key(key)),
        [None, Some(prefix), None, None] => Ok(KeyRange::prefix(prefix)),
        [None, None, from, end] => Ok(KeyRange { start: from.unwrap_or_default(), end }),
        _ => Err(Problem::invalid("select the keys in only one way: by key, by prefix, or by from and to")),
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        duet_report::text::Text(self.0.clone()).serialize(serializer)
    }
}

/// Refuses a list or another object at its first item, however large it is.
impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Text, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = Vec<u8>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, or an object with the field base64")
            }

            fn visit_str<E>(self, text: &str) -> Result<Vec<u8>, E> {
                Ok(text.into())
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<u8>, A::Error> {
                STANDARD
                    .decode(Base64::deserialize(MapAccessDeserializer::new(map))?.base64)
                    .map_err(de::Error::custom)
            }
        }
        deserializer.deserialize_any(Either).map(|bytes| Text(bytes.into()))
    }
}

impl PartialSchema for Text {
    fn schema() -> RefOr<Schema> {
        OneOfBuilder::new().item(String::schema()).item(Ref::from_schema_name(Base64::name())).into()
    }
}

/// `Base64` needs a name. A generator would otherwise make a class for each use of `Text`, and their names would collide.
impl ToSchema for Text {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        schemas.push((Base64::name().into(), Base64::schema()));
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Number, D::Error> {
        struct Whole;

        impl Visitor<'_> for Whole {
            type Value = i64;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a whole number, or a string with one")
            }

            fn visit_i64<E>(self, number: i64) -> Result<i64, E> {
                Ok(number)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<i64, E> {
                number.try_into().map_err(E::custom)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<i64, E> {
                text.parse().map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Whole).map(Number)
    }
}

impl PartialSchema for Number {
    fn schema() -> RefOr<Schema> {
        OneOfBuilder::new().item(i64::schema()).item(String::schema()).into()
    }
}

impl ToSchema for Number {}

impl FromStr for Ttl {
    type Err = String;

    fn from_str(text: &str) -> Result<Ttl, String> {
        // A decimal fraction can be a little below its whole milliseconds.
        let millis = || parse_lifetime(text).map(|time| (time.as_secs_f64() * 1000.0).round() as u64);
        (text != "never").then(millis).transpose().map(Ttl)
    }
}

impl TryFrom<String> for Ttl {
    type Error = String;

    fn try_from(text: String) -> Result<Ttl, String> {
        text.parse()
    }
}

impl FromStr for LeaseName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<LeaseName, &'static str> {
        u64::from_str_radix(text, 16)
            .map(|id| LeaseName(LeaseId(id)))
            .map_err(|_| "the id of a lease has 16 hexadecimal digits")
    }
}

impl TryFrom<String> for LeaseName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<LeaseName, &'static str> {
        text.parse()
    }
}
