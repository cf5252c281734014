//! Requests and replies in the text protocol of NATS.
//!
//! As in NATS's own clients, any number of requests are in flight, and waiting requests share a packet.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail};
use duet_bench::Failure;
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    sync::{Notify, oneshot},
    task::{JoinHandle, yield_now},
    time::timeout,
};

/// The time limit of a request, as for the clients of Duet in a comparison.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A connection to one server.
pub(super) struct NatsClient {
    queues: Arc<Queues>,
    /// The prefix of the subjects of replies. All connections of an account share their subjects.
    inbox: String,
    task: JoinHandle<Result<()>>,
}

impl NatsClient {
    /// Connects as a user whose password is its name.
    pub(super) async fn connect(address: &str, user: &str) -> Result<NatsClient> {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;

        let inbox = format!("_INBOX.{}", unique_number());
        let login = json!({ "verbose": false, "user": user, "pass": user });
        let queues = Arc::new(Queues::default());
        queues.push(&[format!("CONNECT {login}\r\nSUB {inbox}.* 1\r\n").as_bytes()]);

        let served = queues.clone();
        let task = tokio::spawn(async move {
            let (reader, writer) = stream.split();
            tokio::try_join!(served.receive(reader), served.send(writer)).map(drop)
        });
        Ok(NatsClient { queues, inbox, task })
    }

    /// Publishes a message, and returns the reply.
    pub(super) async fn request(&self, subject: &str, payload: &[u8]) -> Result<Vec<u8>, Failure> {
        if self.task.is_finished() {
            return Err(Failure::refused("disconnected"));
        }
        let number = unique_number();
        let (sender, reply) = oneshot::channel();
        self.queues.waiting.lock().insert(number, sender);
        let head = format!("PUB {subject} {}.{number} {}\r\n", self.inbox, payload.len());
        self.queues.push(&[head.as_bytes(), payload, b"\r\n"]);

        timeout(TIMEOUT, reply).await.ok().and_then(Result::ok).ok_or_else(|| {
            self.queues.waiting.lock().remove(&number);
            Failure::unknown("timed_out")
        })
    }
}

impl Drop for NatsClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Default)]
struct Queues {
    unsent: Mutex<Vec<u8>>,
    has_unsent: Notify,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Vec<u8>>>>,
}

impl Queues {
    fn push(&self, parts: &[&[u8]]) {
        let mut unsent = self.unsent.lock();
        for part in parts {
            unsent.extend_from_slice(part);
        }
        self.has_unsent.notify_one();
    }

    async fn send(&self, mut writer: impl AsyncWrite + Unpin) -> Result<()> {
        loop {
            self.has_unsent.notified().await;
            // Other clients that are ready add their requests first.
            yield_now().await;
            let bytes = std::mem::take(&mut *self.unsent.lock());
            writer.write_all(&bytes).await?;
        }
    }

    async fn receive(&self, reader: impl AsyncRead + Unpin) -> Result<()> {
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        let mut line = String::new();
        loop {
            line.clear();
            reader.read_line(&mut line).await?;
            match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                ["MSG", subject, .., length] => {
                    let mut payload = vec![0; length.parse()?];
                    reader.read_exact(&mut payload).await?;
                    reader.read_exact(&mut [0; "\r\n".len()]).await?;

                    let (_, number) = subject.rsplit_once('.').context("a reply has no number")?;
                    if let Some(sender) = self.waiting.lock().remove(&number.parse()?) {
                        let _ = sender.send(payload);
                    }
                }
                ["PING"] => self.push(&[b"PONG\r\n"]),
                ["INFO", ..] => {}
                _ => bail!("the server has ended the connection with {line:?}"),
            }
        }
    }
}

fn unique_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Relaxed)
}
