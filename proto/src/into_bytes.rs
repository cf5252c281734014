//! The types that can be keys and values.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// A key or value. Owned types such as [`String`], [`Vec<u8>`] and [`Bytes`] are passed on without
/// a copy. Borrowed ones such as `&str` are copied, so they can have any lifetime.
///
/// Implement this trait to use your own types as keys. A generic function can take
/// `impl IntoBytes` as well.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a key or value",
    label = "expected text or bytes, such as `&str`, `String`, `&[u8]`, `Vec<u8>` or `Bytes`",
    note = "in a generic function, use the bound `impl IntoBytes` instead of `impl Into<Bytes>`"
)]
pub trait IntoBytes {
    /// Converts the key or value.
    fn into_bytes(self) -> Bytes;
}

macro_rules! owned {
    ($($type:ty),*) => {$(
        impl IntoBytes for $type {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        }
    )*};
}

owned!(Bytes, BytesMut, Vec<u8>, String, Box<[u8]>);

impl IntoBytes for &str {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for &[u8] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

/// A reference to a key or value, as in a loop over a list of keys.
impl<T: IntoBytes + Clone> IntoBytes for &T {
    fn into_bytes(self) -> Bytes {
        self.clone().into_bytes()
    }
}

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        match self {
            Cow::Borrowed(text) => text.into_bytes(),
            Cow::Owned(text) => text.into(),
        }
    }
}

impl IntoBytes for Cow<'_, [u8]> {
    fn into_bytes(self) -> Bytes {
        match self {
            Cow::Borrowed(bytes) => bytes.into_bytes(),
            Cow::Owned(bytes) => bytes.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_bytes_of_any_lifetime_are_keys() {
        fn all(keys: Vec<Bytes>) {
            assert_eq!(keys, vec![Bytes::from_static(b"user/7"); keys.len()]);
        }
        let owned = format!("user/{}", 7);
        let text: &str = &owned;
        let bytes: &[u8] = owned.as_bytes();
        let list = [text];
        all(vec![text.into_bytes(), bytes.into_bytes(), (&owned).into_bytes(), "user/7".into_bytes()]);
        all(list.iter().map(IntoBytes::into_bytes).collect());
        all(vec![b"user/7".into_bytes(), (*b"user/7").into_bytes(), owned.as_bytes().to_vec().into_bytes()]);
        all(vec![
            Cow::Borrowed(text).into_bytes(),
            Cow::Borrowed(bytes).into_bytes(),
            Bytes::from(owned).into_bytes(),
        ]);
    }

    #[test]
    fn owned_keys_are_not_copied() {
        let owned = Vec::from(*b"value");
        let at = owned.as_ptr();
        assert_eq!(owned.into_bytes().as_ptr(), at);
    }
}
