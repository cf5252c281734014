//! The interfaces of Duet, and those of its peers.

/// A kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum System {
    Duet,
    Etcd,
    Nats,
    Redis,
}

/// A client of a system, with its setup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    Library,
    Command,
    /// A connection to the leader for each client.
    Http,
    /// One connection to the leader.
    EtcdApi,
    /// A thread for each client.
    Python,
    Asyncio,
    JavaScript,

    /// One connection to the leader.
    Etcd,
    /// Eight connections to the leader.
    EtcdEight,
    /// `etcdctl`, and `etcdutl` for a restore.
    EtcdCommand,
    Nats,
    /// Eight connections without TLS.
    Redis,
    RedisCommand,
    RedisPython,
    RedisAsyncio,
    RedisJavaScript,
}

impl Way {
    pub(super) fn name(self) -> &'static str {
        match self {
            Way::Library => "Rust",
            Way::Command => "duet",
            Way::Http => "HTTP",
            Way::EtcdApi => "etcd's API",
            Way::Python => "Python",
            Way::Asyncio => "Python asyncio",
            Way::JavaScript => "JavaScript",
            Way::Etcd => "etcd",
            Way::EtcdEight => "etcd, 8 connections",
            Way::EtcdCommand => "etcd's command",
            Way::Nats => "NATS KV",
            Way::Redis => "Redis",
            Way::RedisCommand => "redis-cli",
            Way::RedisPython => "redis-py",
            Way::RedisAsyncio => "redis-py asyncio",
            Way::RedisJavaScript => "ioredis",
        }
    }

    pub(super) fn system(self) -> System {
        use Way::*;
        match self {
            Library | Command | Http | EtcdApi | Python | Asyncio | JavaScript => System::Duet,
            Etcd | EtcdEight | EtcdCommand => System::Etcd,
            Nats => System::Nats,
            Redis | RedisCommand | RedisPython | RedisAsyncio | RedisJavaScript => System::Redis,
        }
    }

    /// Returns the setups of etcd that compete with this interface of Duet.
    pub(super) fn peers_in_etcd(self, clients: u32) -> &'static [Way] {
        match self {
            Way::Command => &[Way::EtcdCommand],
            _ if clients == 1 => &[Way::Etcd],
            _ => &[Way::Etcd, Way::EtcdEight],
        }
    }

    /// Returns the client of Redis that competes with this interface of Duet.
    pub(super) fn peer_in_redis(self) -> Way {
        match self {
            Way::Command => Way::RedisCommand,
            Way::Python => Way::RedisPython,
            Way::Asyncio => Way::RedisAsyncio,
            Way::JavaScript => Way::RedisJavaScript,
            _ => Way::Redis,
        }
    }
}
