//! Leases.

use duet_proto::{Consistency, LeaseChange, LeaseId, LeaseInfo, Mode, Op, Outcome, limits};
use tonic::{Code, Status};

use crate::{
    error,
    namespace::{EtcdNamespace, ReadPoint, unexpected},
    wire::etcdserverpb::{
        LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
        LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
        LeaseTimeToLiveResponse,
    },
};

/// Ids that are tried for a new lease. Usually the first one is free.
const GRANTS: usize = 8;
/// The shortest time of a lease in seconds. etcd needs as much for an election with its default settings.
const MIN_TTL_S: u64 = 2;

impl EtcdNamespace {
    pub(crate) async fn grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Status> {
        let ttl_s = u64::try_from(request.ttl).unwrap_or_default().max(MIN_TTL_S);
        if ttl_s > limits::LEASE_MS / 1000 {
            return Err(error::lease_too_long());
        }
        for _ in 0..GRANTS {
            let id = match request.id {
                0 => self.new_lease(ttl_s),
                id => LeaseId(id.cast_unsigned()),
            };
            match self.try_grant(id, ttl_s).await {
                Ok(Some(at)) => {
                    let id = id.0.cast_signed();
                    let ttl = ttl_s.cast_signed();
                    return Ok(LeaseGrantResponse { header: self.header(at), id, ttl, error: String::new() });
                }
                Ok(None) if request.id != 0 => break,
                Ok(None) => {}
                // The namespace has become strong, which this node learns with the next answer.
                Err(status) if status.code() == Code::NotFound => drop(self.now(Consistency::Local).await?),
                Err(status) => return Err(status),
            }
        }
        Err(error::lease_exists())
    }

    /// Grants a lease. Returns `None` if another one has the id.
    async fn try_grant(&self, id: LeaseId, ttl_s: u64) -> Result<Option<ReadPoint>, Status> {
        if self.mode().await? == Mode::Eventual {
            return self.take_lease(id, ttl_s).await;
        }
        match self.change_lease(id, LeaseChange::Create { ttl_ms: ttl_s * 1000 }).await {
            Err(status) if status.message() == error::lease_exists().message() => Ok(None),
            granted => granted.map(|(_, at)| Some(at)),
        }
    }

    pub(crate) async fn revoke(&self, request: LeaseRevokeRequest) -> Result<LeaseRevokeResponse, Status> {
        let id = LeaseId(request.id.cast_unsigned());
        let (_, at) = self.exempt_from_rate_limit().change_lease(id, LeaseChange::Revoke).await?;
        self.eventual().revoked(id);
        Ok(LeaseRevokeResponse { header: self.header(at) })
    }

    /// Renews a lease. The answer for one that has ended has no time.
    pub(crate) async fn keep_alive(&self, request: LeaseKeepAliveRequest) -> Result<LeaseKeepAliveResponse, Status> {
        let id = LeaseId(request.id.cast_unsigned());
        let (ttl_ms, at) = match self.change_lease(id, LeaseChange::Renew).await {
            Err(status) if status.code() == Code::NotFound => (0, self.now(Consistency::Local).await?),
            renewed => renewed?,
        };
        let ttl = (ttl_ms / 1000).cast_signed();
        Ok(LeaseKeepAliveResponse { header: self.header(at), id: request.id, ttl })
    }

    /// Changes a lease. Returns its full time in milliseconds.
    async fn change_lease(&self, id: LeaseId, change: LeaseChange) -> Result<(u64, ReadPoint), Status> {
        let op = Op::Lease { id, change };
        let began = self.issue_revision_time();
        let answer = match self.mode().await? {
            Mode::Strong => self.run(Consistency::Linearizable, op).await?,
            Mode::Eventual => self.at_home(id, op).await?,
        };
        match answer.outcome {
            Outcome::Lease { ttl_ms, revision } => {
                let at = self.read_point(revision, &answer.meta, began);
                let ttl_ms = match at.mode {
                    Mode::Eventual if self.has_home(id) => self.eventual().full_time(id, ttl_ms),
                    Mode::Strong | Mode::Eventual => ttl_ms,
                };
                Ok((ttl_ms, at))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn leases(&self, id: Option<LeaseId>) -> Result<(Vec<LeaseInfo>, ReadPoint), Status> {
        let began = self.issue_revision_time();
        let answer = self.run(Consistency::Linearizable, Op::Leases { id }).await?;
        match answer.outcome {
            Outcome::Leases { leases, revision } => Ok((leases, self.read_point(revision, &answer.meta, began))),
            other => Err(unexpected(&other)),
        }
    }

    pub(crate) async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let (mut leases, at) = self.leases(Some(LeaseId(request.id.cast_unsigned()))).await?;
        let header = self.header(at);
        let Some(lease) = leases.pop() else {
            return Ok(LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() });
        };
        let left_ms = (lease.renewed_ms + lease.ttl_ms).saturating_sub(self.now_ms()).min(lease.ttl_ms);
        Ok(LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: (left_ms / 1000).cast_signed(),
            granted_ttl: (lease.ttl_ms / 1000).cast_signed(),
            keys: if request.keys { lease.keys } else { Vec::new() },
        })
    }

    pub(crate) async fn list_leases(&self, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Status> {
        let (leases, at) = self.leases(None).await?;
        let leases = leases.into_iter().map(|lease| LeaseStatus { id: lease.id.0.cast_signed() }).collect();
        Ok(LeaseLeasesResponse { header: self.header(at), leases })
    }
}
