//! The reads of a command: how fresh they must be, and how old their answers are.

use duet_client::{Age, CallOptions, Client, Freshness, Namespace};
use duet_proto::NamespaceName;
use serde::Serialize;

use crate::{
    args::Reading,
    connection::open,
    failure::Failure,
    output::{Printer, say},
};

/// A JSON answer with the age of its data.
#[derive(Serialize)]
pub struct Aged<T> {
    #[serde(flatten)]
    answer: T,
    /// Absent if the answer is current, and null if its age is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<serde_json::Value>,
}

impl Reading {
    /// Returns a handle for these reads, which tracks their age.
    pub async fn open(&self, client: &Client, name: &NamespaceName) -> Result<Namespace, Failure> {
        let namespace = open(client, name, self.local)?;
        let revision = match &self.at {
            Some(moment) => Some(moment.revision(&namespace).await?),
            None => None,
        };
        let options = CallOptions { revision, freshness: self.freshness.unwrap_or_default(), ..namespace.options() };
        Ok(namespace.with(options).track_age())
    }
}

impl<T> Aged<T> {
    /// Adds an age to an answer.
    pub fn new(answer: T, age: Age) -> Aged<T> {
        Aged { answer, age_ms: (age != Age::Current).then(|| age.millis().into()) }
    }
}

/// Adds the age of the namespace's last read to an answer.
pub fn aged<T>(namespace: &Namespace, answer: T) -> Aged<T> {
    Aged::new(answer, namespace.age())
}

/// Returns the failure for a key or an element that a read has not found.
pub fn missing(namespace: &Namespace, message: String) -> Failure {
    Failure { age: namespace.age(), ..Failure::not_found(message) }
}

/// Tells the age of an answer in text, if the user has chosen a freshness. A missing key is an answer, too.
pub fn tell_age(namespace: &Namespace, printer: Printer) {
    match (namespace.options().freshness, namespace.age()) {
        (Freshness::Default, _) | (_, Age::Current) => {}
        (Freshness::IfPossible, age) => {
            say(format!("there is no quorum, so the answer comes from one replica, {age}"))
        }
        (_, age) if !printer.json() => say(format!("the answer is {age}")),
        _ => {}
    }
}
