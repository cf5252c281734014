//! Values as JSON.

use bytes::Bytes;
use duet_proto::{IntoBytes, Stamp, readable::quoted};
use serde::{Serialize, de::DeserializeOwned};

use crate::{ClientError, Namespace};

impl Namespace {
    /// Reads a value as JSON.
    ///
    /// # Errors
    /// As [`Namespace::get`], and [`ClientError::InvalidValue`].
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl IntoBytes) -> Result<Option<T>, ClientError> {
        let key = key.into_bytes();
        self.get(key.clone()).await?.map(|found| decode(&key, &found.value)).transpose()
    }

    /// Writes a value as JSON, and returns its version.
    ///
    /// # Errors
    /// As [`Namespace::put`], and [`ClientError::InvalidValue`].
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl IntoBytes,
        value: &T,
    ) -> Result<Stamp, ClientError> {
        let key = key.into_bytes();
        let value = encode(&key, value)?;
        self.put(key, value).await
    }

    /// Like [`Namespace::update`], for a value in JSON.
    ///
    /// # Errors
    /// As [`Namespace::put`], and [`ClientError::InvalidValue`].
    pub async fn update_json<T: Serialize + DeserializeOwned>(
        &self,
        key: impl IntoBytes,
        mut next: impl FnMut(Option<T>) -> Option<T>,
    ) -> Result<Option<T>, ClientError> {
        let key = key.into_bytes();
        let mut written = None;
        self.try_update(key.clone(), |found| {
            written = next(found.map(|found| decode(&key, found)).transpose()?);
            written.as_ref().map(|value| encode(&key, value)).transpose()
        })
        .await?;
        Ok(written)
    }
}

fn decode<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, ClientError> {
    // Editors on Windows begin a file with a byte order mark.
    let value = value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(value);
    serde_json::from_slice(value).map_err(|error| invalid(key, &error))
}

fn encode<T: Serialize + ?Sized>(key: &[u8], value: &T) -> Result<Bytes, ClientError> {
    serde_json::to_vec(value).map(Bytes::from).map_err(|error| invalid(key, &error))
}

fn invalid(key: &[u8], error: &serde_json::Error) -> ClientError {
    ClientError::InvalidValue { key: quoted(key), why: error.to_string() }
}
