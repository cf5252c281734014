//! The calls of one user.

use std::sync::Arc;

use bytes::Bytes;
use duet_client::Client;
use duet_report::text::{escape, unescape};
use hyper::StatusCode;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned, de::Error as _};
use serde_json::Value;

use crate::{
    Recorder, audit, deleted,
    failure::Failure,
    folder, listing,
    pulse::pulse,
    quotas,
    state::{self, Observer},
};

/// A user's client, and the last state that the user has seen.
#[derive(Debug)]
pub struct Session {
    client: Client,
    observer: Observer,
    recorder: Option<Arc<Recorder>>,
}

impl Session {
    /// Begins a session with the permissions of a client.
    #[must_use]
    pub fn new(client: Client) -> Session {
        Session { client, observer: Observer::default(), recorder: None }
    }

    /// Sets the source of the charts. A session that serves only the HTTP API needs none.
    #[must_use]
    pub fn with_recorder(self, recorder: Arc<Recorder>) -> Session {
        Session { recorder: Some(recorder), ..self }
    }

    /// Returns the client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) async fn call(&self, name: &str, body: &[u8]) -> Result<Value, Failure> {
        let client = &self.client;
        match name {
            "state" => self.observer.state(client, read(body)?).await,
            "details" => Ok(state::details(client, read(body)?).await),
            "switches" => state::switches(client, read(body)?).await,
            "deleted" => deleted::list(client, read(body)?).await,
            "keys" => listing::list(client, read(body)?).await,
            "pulse" => pulse(client, read(body)?).await,
            "count" => folder::count(client, read(body)?).await,
            "values" => folder::values(client, read(body)?).await,
            "audit" => audit::page(client, read(body)?).await,
            "quotas" => quotas::list(client, read(body)?).await,
            "sites" => Ok(serde_json::json!(duet_report::collect::sites(client).await?)),
            "load" if let Some(recorder) = &self.recorder => recorder.chart(client, read(body)?).await,
            _ => Err(Failure::new(StatusCode::NOT_FOUND, "not_found", "there is no such call; load the page again")),
        }
    }
}

/// Reads the arguments of a call.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    // Unlike those of a text, the errors of a value name no line and column.
    serde_json::from_slice(body).and_then(serde_json::from_value).map_err(Failure::invalid)
}

/// Bytes that travel as escaped text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Escaped(pub(crate) Bytes);

impl Serialize for Escaped {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&escape(&self.0))
    }
}

impl<'de> Deserialize<'de> for Escaped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Escaped, D::Error> {
        let text = String::deserialize(deserializer)?;
        unescape(text.as_bytes()).map(|bytes| Escaped(bytes.into())).map_err(D::Error::custom)
    }
}
