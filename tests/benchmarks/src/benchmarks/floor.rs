//! `make bench NAME=floor`: measures the messages and disk syncs of one request alone, without any other
//! work.
//!
//! Threads play a client, a leader and two followers. They send the same messages, 400 bytes over
//! UDP, and sync the disk on threads of their own. No request with as many hops can be faster on
//! this machine. A hop takes longer if it wakes another core, so each request is measured twice: on
//! one core, and with the leader on a core of its own.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::mpsc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use nix::{
    sched::{CpuSet, sched_setaffinity},
    unistd::Pid,
};

/// The size of a message in bytes.
const MESSAGE: usize = 400;
/// The bytes written for each sync, and the size of the file, which is written in a circle.
const WRITE: u64 = 800;
const FILE: u64 = 64 << 20;
/// A message that does not arrive ends the measurement.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory in which files are written and synced
    #[arg(default_value = ".")]
    folder: PathBuf,
    /// Number of requests of each kind
    #[arg(long, default_value_t = 3000)]
    requests: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    LinearizableGet,
    StrongPut,
    EventualPut,
}

impl Request {
    const ALL: [(&str, Request); 3] = [
        ("linearizable get", Request::LinearizableGet),
        ("strong put", Request::StrongPut),
        ("eventual put", Request::EventualPut),
    ];

    /// The number of nodes that must agree, the leader included.
    fn votes(self) -> u32 {
        if self == Request::EventualPut { 1 } else { 2 }
    }

    /// The followers that get a message: all for a write, and only as many as must agree for a
    /// read.
    fn told(self) -> &'static [usize] {
        match self {
            Request::LinearizableGet => &FOLLOWERS[..1],
            Request::StrongPut => &FOLLOWERS,
            Request::EventualPut => &[],
        }
    }

    fn syncs(self) -> bool {
        self != Request::LinearizableGet
    }
}

/// The first byte of a message, which is followed by its round.
const ASK: u8 = 0;
const APPEND: u8 = 1;
const ACCEPTED: u8 = 2;
const SYNCED: u8 = 3;
const DONE: u8 = 4;
const STOP: u8 = 5;

/// The positions in the list of addresses.
const LEADER: usize = 0;
const FOLLOWERS: [usize; 2] = [1, 2];
const CLIENT: usize = 3;

struct Peer {
    socket: UdpSocket,
    all: Vec<SocketAddr>,
}

impl Peer {
    fn notify(&self, to: usize, what: u8, round: u64) -> io::Result<()> {
        let mut message = [0; MESSAGE];
        message[0] = what;
        message[1..9].copy_from_slice(&round.to_le_bytes());
        self.socket.send_to(&message, self.all[to]).map(drop)
    }

    fn hear(&self) -> io::Result<(u8, u64)> {
        let mut message = [0; MESSAGE];
        self.socket.recv(&mut message)?;
        Ok((message[0], message[1..].first_chunk().map_or(0, |round| u64::from_le_bytes(*round))))
    }
}

/// Writes and syncs for each round that it receives, then wakes its node by a message.
fn committer(file: &File, rounds: &mpsc::Receiver<u64>, told: &Peer, me: usize) -> io::Result<()> {
    let mut at = 0;
    while let Ok(round) = rounds.recv() {
        file.write_all_at(&[1; WRITE as usize], at)?;
        at = (at + WRITE) % (FILE - WRITE);
        file.sync_data()?;
        told.notify(me, SYNCED, round)?;
    }
    Ok(())
}

fn node(me: usize, peer: &Peer, request: Request, commit: &mpsc::Sender<u64>) -> io::Result<()> {
    let (mut asked, mut votes) = (0, 0);
    let sync = |round| commit.send(round).map_err(io::Error::other);
    loop {
        let (what, round) = peer.hear()?;
        let mut vote = false;
        match what {
            ASK => {
                (asked, votes) = (round, 0);
                vote = !request.syncs();
                if request.syncs() {
                    sync(round)?;
                }
                request.told().iter().try_for_each(|follower| peer.notify(*follower, APPEND, round))?;
            }
            APPEND if request.syncs() => sync(round)?,
            APPEND => peer.notify(LEADER, ACCEPTED, round)?,
            SYNCED if me != LEADER => peer.notify(LEADER, ACCEPTED, round)?,
            SYNCED | ACCEPTED => vote = round == asked,
            _ => return Ok(()),
        }
        if vote {
            votes += 1;
            if votes == request.votes() {
                peer.notify(CLIENT, DONE, round)?;
            }
        }
    }
}

/// Binds this thread and those that it starts to a core.
fn pin(core: usize) -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(core)?;
    sched_setaffinity(Pid::from_raw(0), &cores).context("cannot bind the thread to a core")
}

fn start(
    me: usize,
    core: usize,
    [peer, told]: [Peer; 2],
    request: Request,
    folder: &Path,
) -> Result<Vec<JoinHandle<Result<()>>>> {
    let file = tempfile::tempfile_in(folder)?;
    let piece = vec![0; 1 << 20];
    (0..FILE).step_by(piece.len()).try_for_each(|at| file.write_all_at(&piece, at))?;
    file.sync_all()?;
    let (commit, rounds) = mpsc::channel();
    let syncs = thread::spawn(move || pin(core).and_then(|()| Ok(committer(&file, &rounds, &told, me)?)));
    let serves = thread::spawn(move || pin(core).and_then(|()| Ok(node(me, &peer, request, &commit)?)));
    Ok(vec![syncs, serves])
}

fn socket() -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    Ok(socket)
}

/// Measures requests in microseconds. The leader runs on core 0, all others on the core `other`.
fn measure(request: Request, other: usize, args: &Args) -> Result<Histogram<u64>> {
    let sockets = (0..4).map(|_| socket()).collect::<Result<Vec<_>>>()?;
    let all = sockets.iter().map(UdpSocket::local_addr).collect::<io::Result<Vec<_>>>()?;
    let mut threads = Vec::new();
    let mut sockets = sockets.into_iter();
    for me in [LEADER, FOLLOWERS[0], FOLLOWERS[1]] {
        let own = sockets.next().context("too few sockets")?;
        let peers = [own, socket()?].map(|socket| Peer { socket, all: all.clone() });
        threads.extend(start(me, if me == LEADER { 0 } else { other }, peers, request, &args.folder)?);
    }
    let client = Peer { socket: sockets.next().context("too few sockets")?, all };
    pin(other)?;
    let mut times = Histogram::new(3)?;
    for round in 1..=u64::from(args.requests) {
        let asked = Instant::now();
        client.notify(LEADER, ASK, round)?;
        while client.hear()? != (DONE, round) {}
        times.record(asked.elapsed().as_micros() as u64)?;
    }
    [LEADER, FOLLOWERS[0], FOLLOWERS[1]].iter().try_for_each(|node| client.notify(*node, STOP, 0))?;
    for thread in threads {
        thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
    }
    Ok(times)
}

pub(crate) fn run(args: &Args) -> Result<()> {
    fs::create_dir_all(&args.folder)?;
    let last = thread::available_parallelism()?.get() - 1;
    for (name, request) in Request::ALL {
        for (place, other) in [("one core", 0), ("two cores", last)] {
            let times = measure(request, other, args)?;
            let at = |quantile| times.value_at_quantile(quantile);
            let [p50, p90, p99] = [0.5, 0.9, 0.99].map(at);
            println!("{name:17} {place:9}  p50 {p50:>5} µs  p90 {p90:>5} µs  p99 {p99:>5} µs");
        }
    }
    Ok(())
}
