//! Sends a namespace as a snapshot that a real etcd can restore.

use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
};

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use tokio::task::spawn_blocking;
use tonic::Status;

use crate::{
    header::number, namespace::EtcdNamespace, room::Outbox, service::Api, snapshot::SnapshotWriter,
    wire::etcdserverpb::SnapshotResponse,
};

/// The version of etcd from which on `etcdutl` restores the snapshot.
const RESTORES: &str = "3.5.0";
/// The size of a part.
const PART_BYTES: usize = 256 << 10;

/// Sends the namespace as it is now. The temporary files are in `folder`.
pub(crate) async fn send(api: Api, space: EtcdNamespace, folder: PathBuf, client: Outbox<SnapshotResponse>) {
    let sent = async {
        // The files of a client that does not read them stay until it leaves.
        let _turn = client.room.snapshot().await;
        send_file(write(&api, &space, folder).await?, &client).await
    };
    let ended = tokio::select! {
        sent = sent => sent,
        () = client.closed() => return,
    };
    if let Err(status) = ended {
        client.send(Err(status)).await.ok();
    }
}

async fn write(api: &Api, space: &EtcdNamespace, folder: PathBuf) -> Result<File, Status> {
    let (leases, now) = space.leases(None).await?;
    api.gate().catch_up().await;
    let rights = duet_gate::exported(&*api.gate().policy(), space.context()?.requester(), space.name());
    let mut writer = blocking(move || SnapshotWriter::create(&folder)).await?;
    let mut from = Some(Bytes::from_static(&[0]));
    while let Some(key) = from {
        let (entries, next) = space.page(key, now.mode, number(now.revision), false).await?;
        writer = blocking(move || {
            entries.iter().try_for_each(|entry| writer.add(entry))?;
            Ok(writer)
        })
        .await?;
        from = next;
    }
    blocking(move || {
        for lease in leases {
            writer.lease(lease.id.0.cast_signed(), (lease.ttl_ms / 1000).cast_signed())?;
        }
        writer.finish(number(now.revision), &rights)
    })
    .await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Status> {
    let done = spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| Status::internal(format!("the file of the snapshot cannot be used: {error}")))
}

/// Sends the file, and its hash at the end. No thread waits for the client.
async fn send_file(file: File, client: &Outbox<SnapshotResponse>) -> Result<(), Status> {
    let mut left = file.metadata().map_err(|error| Status::internal(error.to_string()))?.len();
    let (mut file, mut hash) = (file, Context::new(&SHA256));
    loop {
        let share = client.room.take().await.shrink(PART_BYTES);
        let size = PART_BYTES.min(usize::try_from(left).unwrap_or(PART_BYTES));
        let blob: Bytes = if size > 0 {
            let mut bytes = vec![0; size];
            (file, bytes) = blocking(move || {
                file.read_exact(&mut bytes)?;
                Ok((file, bytes))
            })
            .await?;
            hash.update(&bytes);
            bytes.into()
        } else {
            Bytes::copy_from_slice(hash.clone().finish().as_ref())
        };
        left -= size as u64;
        let part = SnapshotResponse { header: None, remaining_bytes: left, blob, version: RESTORES.into() };
        if client.send_large(part, Some(share)).await.is_err() || size == 0 {
            return Ok(());
        }
    }
}
