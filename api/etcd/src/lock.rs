//! etcd's lock service: the server waits for the lock, and the client only calls.

use bytes::Bytes;
use tonic::Status;

use crate::{
    namespace::EtcdNamespace,
    service::Api,
    wait_queue::{WaitQueue, uncoded},
    wire::{
        etcdserverpb::DeleteRangeRequest,
        v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
    },
};

/// Waits for a lock.
pub(crate) async fn lock(api: &Api, namespace: &EtcdNamespace, request: LockRequest) -> Result<LockResponse, Status> {
    let wait_queue = WaitQueue::new(api, namespace, &request.name).await?;
    let turn = wait_queue.wait(request.lease, Bytes::new(), expired).await.map_err(uncoded)?;
    Ok(LockResponse { header: turn.header, key: turn.key })
}

/// Frees a lock.
pub(crate) async fn unlock(namespace: &EtcdNamespace, request: UnlockRequest) -> Result<UnlockResponse, Status> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(UnlockResponse { header: namespace.delete_range(delete).await.map_err(uncoded)?.header })
}

fn expired() -> Status {
    Status::unknown("mutex: session is expired")
}
