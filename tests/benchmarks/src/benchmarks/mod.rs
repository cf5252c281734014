//! One module for each benchmark.

pub(crate) mod builds;
pub(crate) mod distant;
pub(crate) mod etcd;
pub(crate) mod etcd_api;
pub(crate) mod figures;
pub(crate) mod floor;
pub(crate) mod http;
pub(crate) mod kubernetes;
pub(crate) mod large;
pub(crate) mod nats;
pub(crate) mod plot;
pub(crate) mod redis;
pub(crate) mod scale;
pub(crate) mod sites;
pub(crate) mod switch;
pub(crate) mod tenants;
