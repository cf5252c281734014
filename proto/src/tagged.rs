//! Structures that can gain fields, on the wire and on the disk.
//!
//! postcard writes the fields of a structure one after the other, so a reader must know all of them. A *tagged* structure
//! is a list instead, and leaves out each field that has its default:
//!
//! ```text
//!   number of fields │ key, length, value │ key, length, value │ …
//! ```
//!
//! The key is one byte: the tag, from 1 to 127, plus 128 if the field is *mandatory*. A reader refuses a mandatory field
//! that it does not know. It keeps any other unknown field, and writes it again.

use std::fmt;

use bytes::Bytes;
use serde::{
    Deserializer, Serialize,
    de::{self, SeqAccess, Visitor},
    ser::{self, SerializeSeq},
};

use crate::{Error, Level};

/// The bit of a key that marks a mandatory field.
pub(crate) const MANDATORY: u8 = 0x80;

/// Declares a tagged structure. Once a field is released, its tag, type and default never change.
macro_rules! tagged {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {
            $($(#[$doc:meta])* $need:ident $tag:literal => $field:ident: $type:ty $(= $default:expr)?,)*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, PartialEq, Eq)]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
            /// The fields of later releases.
            pub unknown: $crate::tagged::Unknown,
        }

        const _: () = $crate::tagged::check_tags(&[$($tag),*]);

        impl Default for $name {
            #[inline]
            fn default() -> $name {
                $name { $($field: tagged!(@default $($default)?),)* unknown: Default::default() }
            }
        }

        impl $name {
            /// Returns whether a reader must know one of the fields that are set.
            #[must_use]
            pub fn has_mandatory_fields(&self) -> bool {
                let default = $name::default();
                $(tagged!(@bit $need) != 0 && self.$field != default.$field ||)* self.unknown.mandatory().is_some()
            }
        }

        /// Shows the fields that are set.
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let default = $name::default();
                let mut fields = f.debug_struct(stringify!($name));
                $(if self.$field != default.$field {
                    fields.field(stringify!($field), &self.$field);
                })*
                if self.unknown != default.unknown {
                    fields.field("unknown", &self.unknown);
                }
                fields.finish()
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                let default = $name::default();
                let count = self.unknown.count() $(+ usize::from(self.$field != default.$field))*;
                let mut list = out.serialize_seq(Some(count))?;
                $(if self.$field != default.$field {
                    $crate::tagged::write(&mut list, tagged!(@bit $need) | $tag, &self.$field)?;
                })*
                self.unknown.write(list)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<$name, D::Error> {
                let mut read = $name::default();
                $crate::tagged::read(from, |key, value| {
                    match key & !$crate::tagged::MANDATORY {
                        $($tag => read.$field = $crate::frame::decode(value).ok()?,)*
                        _ => read.unknown.push(key, value),
                    }
                    Some(())
                })?;
                Ok(read)
            }
        }
    };
    (@bit mandatory) => { $crate::tagged::MANDATORY };
    (@bit optional) => { 0u8 };
    (@default) => { Default::default() };
    (@default $value:expr) => { $value };
}

pub(crate) use tagged;

/// The fields of a tagged structure that this build does not know, with their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unknown(Vec<(u8, Bytes)>);

impl Unknown {
    /// Refuses a mandatory field. `kind` says what the fields are, such as "option".
    ///
    /// # Errors
    /// [`Error::NeedsUpgrade`].
    #[inline]
    pub fn check(&self, kind: &str) -> Result<(), Error> {
        let Some(tag) = self.mandatory() else { return Ok(()) };
        let what = format!("messages with the {kind} number {tag}");
        Err(Error::NeedsUpgrade { what, needs: Level::NEWEST.next(), has: Level::NEWEST })
    }

    pub(crate) fn mandatory(&self) -> Option<u8> {
        self.0.iter().find_map(|(key, _)| key.checked_sub(MANDATORY))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push(&mut self, key: u8, value: &[u8]) {
        self.0.push((key, Bytes::copy_from_slice(value)));
    }

    /// Ends a list with these fields.
    pub(crate) fn write<L: SerializeSeq>(&self, mut list: L) -> Result<L::Ok, L::Error> {
        for field in &self.0 {
            list.serialize_element(field)?;
        }
        list.end()
    }
}

pub(crate) const fn check_tags(mut tags: &[u8]) {
    let mut last = 0;
    while let [tag, rest @ ..] = tags {
        assert!(last < *tag && *tag < MANDATORY, "tags must rise, from 1 to 127");
        last = *tag;
        tags = rest;
    }
}

/// Writes one field. The length is counted first, so the value needs no buffer of its own.
pub(crate) fn write<L: SerializeSeq>(list: &mut L, key: u8, value: &impl Serialize) -> Result<(), L::Error> {
    let counter = postcard::ser_flavors::Size::default();
    let length: usize = postcard::serialize_with_flavor(value, counter).map_err(ser::Error::custom)?;
    list.serialize_element(&(key, length, value))
}

/// Hands the key and the value of each field to a function, which returns `None` for a damaged value.
pub(crate) fn read<'de, D: Deserializer<'de>>(
    from: D,
    take: impl FnMut(u8, &[u8]) -> Option<()>,
) -> Result<(), D::Error> {
    from.deserialize_seq(FieldReader(take))
}

struct FieldReader<F>(F);

impl<'de, F: FnMut(u8, &[u8]) -> Option<()>> Visitor<'de> for FieldReader<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of tagged fields")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<(), A::Error> {
        // No tag may repeat, which also limits the length of the list.
        let mut seen = 0u128;
        while let Some((key, value)) = list.next_element::<(u8, &[u8])>()? {
            let bit = 1 << (key & !MANDATORY);
            if seen & bit != 0 || (self.0)(key, value).is_none() {
                return Err(de::Error::custom("a field is repeated or damaged"));
            }
            seen |= bit;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(unreachable_pub, reason = "the macro declares public types")]
mod tests {
    use crate::frame::{decode, encode};

    tagged! {
        pub struct Earlier {
            mandatory 1 => copies: u32 = 1,
        }
    }

    tagged! {
        pub struct Later {
            mandatory 1 => copies: u32 = 1,
            optional 2 => trace: String,
            mandatory 3 => defer: bool,
        }
    }

    #[test]
    fn only_the_fields_that_are_set_have_bytes() {
        assert_eq!(encode(&Later::default())[..], [0]);

        let later = Later { copies: 300, trace: "t".into(), ..Later::default() };
        assert_eq!(encode(&later)[..], [2, 0x81, 2, 0xac, 2, 0x02, 2, 1, b't']);
    }

    #[test]
    fn an_unknown_optional_field_is_passed_on() {
        let later = Later { trace: "t".into(), ..Later::default() };
        assert!(!later.has_mandatory_fields());

        let earlier: Earlier = decode(&encode(&later)).unwrap();
        assert_eq!(earlier.unknown.check("option"), Ok(()));
        assert_eq!(decode(&encode(&earlier)), Ok(later));
    }

    #[test]
    fn an_unknown_mandatory_field_is_refused() {
        let earlier: Earlier = decode(&encode(&Later { defer: true, ..Later::default() })).unwrap();
        assert!(earlier.has_mandatory_fields());

        let error = earlier.unknown.check("option").unwrap_err();
        assert!(error.to_string().starts_with("messages with the option number 3 need"), "{error}");
    }

    #[test]
    fn a_repeated_or_damaged_field_is_refused() {
        let repeated = [2, 0x81, 1, 5, 0x01, 1, 6];
        let too_long = [1, 0x81, 2, 5, 0];
        let cut_short = [1, 0x81, 9, 5];
        for bytes in [&repeated[..], &too_long, &cut_short] {
            assert!(decode::<Earlier>(bytes).is_err(), "{bytes:?}");
        }
    }
}
