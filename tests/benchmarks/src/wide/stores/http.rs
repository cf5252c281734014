//! The operations through the HTTP API.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use duet_client::Class;
use duet_kit::ways::{
    Call, Failure, Reply,
    http::{self, Head},
};
use duet_proto::NamespaceName;
use futures::StreamExt;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use super::{
    PAGE, Store,
    recipes::{self, Caller, OwnLease, VALUES},
    unsupported,
};
use crate::{
    comparison::Http,
    wide::{
        job::{Job, Record},
        load::Op,
    },
};

/// The time limit of a request, and of the wait for a lock.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(in crate::wide) struct HttpClient {
    api: Api,
    lease: OwnLease,
    watch: Option<Events>,
}

impl HttpClient {
    /// Opens a connection for each client of a job.
    pub(in crate::wide) async fn open(url: &str, job: &Job) -> Result<Vec<HttpClient>> {
        let address = url.trim_start_matches("http://");
        let namespace = NamespaceName::new(job.namespace)?;
        let mut clients = Vec::new();
        for _ in 0..job.clients {
            let connection = Http::open(address, None).await?;
            let api = Api { connection, address: address.into(), namespace: namespace.clone() };
            clients.push(HttpClient { api, lease: OwnLease::default(), watch: None });
        }
        Ok(clients)
    }
}

impl Store for HttpClient {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let api = &self.api;
        let Job { name, prefix, .. } = job;
        let Record { key, value } = record;
        let mut found = None;
        match op {
            Op::Put => _ = api.send_body("PUT", &format!("keys/{key}"), value.clone()).await?,
            Op::Get => _ = api.send("GET", &format!("keys/{key}")).await?,
            Op::Delete => _ = api.send("DELETE", &format!("keys/{key}")).await?,
            Op::Update => recipes::update(api, key).await?,
            Op::WatchedPut => {
                let watch = match &mut self.watch {
                    Some(watch) => watch,
                    none => none.insert(api.watch(prefix, None).await?),
                };
                api.send_body("PUT", &format!("keys/{key}"), value.clone()).await?;
                watch.receive(1).await?;
            }

            Op::First => found = Some(api.page(&format!("keys?prefix={prefix}&limit=1")).await?.length()),
            Op::Scan => found = Some(api.length(&format!("keys?prefix={prefix}&limit={PAGE}")).await?),
            Op::ScanBackwards => {
                found = Some(api.length(&format!("keys?prefix={prefix}&limit={PAGE}&reverse")).await?);
            }
            Op::Count => found = Some(api.length(&format!("count?prefix={prefix}")).await?),
            Op::DeletePrefix => found = Some(api.delete_prefix(prefix).await?),
            Op::Replay => api.watch(prefix, Some(&job.history_start.cursor)).await?.receive(job.size).await?,

            Op::Lock => {
                let lock = format!("locks/{name}?lease={}", self.lease.id(api, job).await?);
                api.send("POST", &format!("{lock}&wait={TIMEOUT:?}")).await?;
                api.send("DELETE", &lock).await?;
            }
            Op::Lease => recipes::grant_and_revoke(api, job).await?,
            Op::Renew => self.lease.renew(api, job).await?,

            Op::Add => _ = api.send("POST", &format!("counters/{key}")).await?,
            Op::AddMember => _ = api.send("PUT", &format!("sets/{name}?member={key}")).await?,
            Op::SetSize => {
                let answer: Value = serde_json::from_slice(&api.send("GET", &format!("sets/{name}?size")).await?)?;
                found = Some(answer["size"].as_u64().context("the answer has no size")?);
            }
            Op::Members => found = Some(api.length(&format!("sets/{name}?limit={PAGE}")).await?),
            Op::DeleteSet => _ = api.send("DELETE", &format!("keys/{name}")).await?,
            Op::SetField => _ = api.send_body("PUT", &format!("maps/{name}?field={key}"), value.clone()).await?,
            Op::Fields => found = Some(api.length(&format!("maps/{name}?limit={PAGE}")).await?),
            _ => return Err(unsupported(op)),
        }
        Ok(found)
    }
}

/// The routes of one namespace on one node.
struct Api {
    connection: Http,
    address: String,
    namespace: NamespaceName,
}

/// A page of a list or of a count.
#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    entries: Vec<IgnoredAny>,
    count: Option<u64>,
    next: Option<String>,
}

impl Page {
    fn length(&self) -> u64 {
        self.count.unwrap_or(self.entries.len() as u64)
    }
}

impl Api {
    fn head(&self) -> Head<'_> {
        Head { namespace: &self.namespace, timeout: TIMEOUT, session: "", idempotency_key: None, before_ms: None }
    }

    async fn send(&self, method: &str, path: &str) -> Result<Bytes> {
        self.send_body(method, path, Bytes::new()).await
    }

    /// Returns the body of a successful answer. A missing key is an error, too.
    async fn send_body(&self, method: &str, path: &str, body: Bytes) -> Result<Bytes> {
        let head = self.head();
        let response = self.connection.answer(head.to(method, path), body.into()).await?;
        let (response, _) = http::read(&head, response).await.map_err(recipes::error)?;
        ensure!(response.status().is_success(), "{}", String::from_utf8_lossy(response.body()));
        Ok(response.into_body())
    }

    async fn page(&self, path: &str) -> Result<Page> {
        Ok(serde_json::from_slice(&self.send("GET", path).await?)?)
    }

    /// Returns the number of records in all pages.
    async fn length(&self, path: &str) -> Result<u64> {
        let mut page = self.page(path).await?;
        let mut length = page.length();
        while let Some(cursor) = &page.next {
            page = self.page(&format!("{path}&cursor={cursor}")).await?;
            length += page.length();
        }
        Ok(length)
    }

    async fn delete_prefix(&self, prefix: &str) -> Result<u64> {
        let batch = Bytes::from(json!({ "then": [{ "delete_prefix": { "prefix": prefix } }] }).to_string());
        let mut deleted = 0;
        loop {
            let answer: Value = serde_json::from_slice(&self.send_body("POST", "batch", batch.clone()).await?)?;
            let result = &answer["results"][0];
            deleted += result["deleted"].as_u64().context("the answer has no number of deleted keys")?;
            if result["more"] != true {
                return Ok(deleted);
            }
        }
    }

    /// Begins a watch, which occupies a connection of its own.
    async fn watch(&self, prefix: &str, after: Option<&str>) -> Result<Events> {
        let mut request = self.head().to("GET", &format!("watch?prefix={prefix}"));
        if let Some(cursor) = after {
            request = request.header("last-event-id", cursor);
        }
        let connection = Http::open(&self.address, None).await?;
        let body = connection.begin(request, Body::empty()).await?;
        Ok(Events { chunks: body.into_data_stream(), unread: Vec::new(), _connection: connection })
    }
}

impl Caller for Api {
    async fn call(&self, call: Call) -> Result<Reply, Failure> {
        let head = self.head();
        let (request, body) = http::request(&head, VALUES, &call)?;
        let response = self.connection.answer(request, body).await;
        let response = response.map_err(|failure| Failure::new(Class::Unknown, "broken_connection", failure))?;
        http::reply(&head, VALUES, &call, response).await
    }
}

/// The server-sent events of a watch.
struct Events {
    chunks: BodyDataStream,
    /// The beginning of a line whose end has not arrived.
    unread: Vec<u8>,
    _connection: Http,
}

impl Events {
    /// Waits for a number of puts.
    async fn receive(&mut self, puts: u64) -> Result<()> {
        let mut received = 0;
        while received < puts {
            let chunk = self.chunks.next().await.context("the watch has ended")??;
            self.unread.extend_from_slice(&chunk);

            let whole = self.unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            let lines = str::from_utf8(&self.unread[..whole])?.lines();
            received += lines.filter(|line| *line == "event: put").count() as u64;
            self.unread.drain(..whole);
        }
        Ok(())
    }
}
