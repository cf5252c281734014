//! Locks of a client whose nodes answer late.

use std::time::Duration;

use bytes::Bytes;
use duet_client::ClientError;
use duet_proto::{
    Action, ActionResult, Answer, Attributes, BatchResult, Entry, Epoch, Error, Expiry, LeaseChange, Lifetime, Meta,
    Mode, Op, Outcome, Response, Token,
};

use crate::fake::{Act, Fake, data, fails, meta, name, stamp, written};

/// Answers for a namespace in which only this client wants locks. The first answer with the queue of a lock is late,
/// and until then no lease is renewed.
fn slow_at_first(delay: Duration) -> impl FnMut(u32, &duet_proto::DataRequest) -> Act + Send + 'static {
    let mut place = Bytes::new();
    let mut attributes = Attributes::default();
    let mut reads = 0;
    let mut writes = 0;
    move |_, request| match &request.op {
        Op::Lease { change: LeaseChange::Renew, .. } if writes < 2 => Act::Silence,
        Op::Batch { actions } => {
            let mut results = Vec::new();
            for action in actions {
                if let Action::Put { key, lifetime: Lifetime::Lease(lease), .. } = action {
                    attributes.expiry = Some(Expiry::Lease(*lease));
                    writes += 1;
                    place = key.clone();
                    results.push(ActionResult::Put);
                } else {
                    reads += 1;
                    let entries = vec![Entry { key: place.clone(), stamp: stamp(writes), value: Bytes::new() }];
                    let attributes = vec![(0, attributes)];
                    results.push(ActionResult::Read { entries, attributes, more: false, total: None });
                }
            }
            let result = BatchResult { stamp: stamp(writes), revision: writes, compacted: 0, results };
            let answer = Response::Data(Answer { outcome: Outcome::Batch(result), meta: meta(writes) });
            if reads == 1 && writes == 1 { Act::Late(delay, answer) } else { Act::Answer(answer) }
        }
        _ => written(writes),
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_after_the_end_of_the_lease_gives_no_lock() {
    let mut fake = Fake::new(1, slow_at_first(Duration::from_millis(1500)));
    let held = fake.orders().await.lock("job").lease_time(Duration::from_secs(1)).acquire().await.unwrap();
    assert!(!held.is_lost());
    assert_eq!(held.token(), 2, "the client has waited a second time");

    let mut fake = Fake::new(1, slow_at_first(Duration::from_millis(1500)));
    let tried = fake.orders().await.lock("job").lease_time(Duration::from_secs(1)).try_acquire().await;
    assert!(matches!(tried, Err(ClientError::Cluster(Error::LeaseNotFound { .. }))), "{tried:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_writes_nothing_in_an_eventual_epoch() {
    let mut fake = Fake::new(1, |_, _| written(1));
    let lease = fake.orders().await.lease(Duration::from_secs(3)).await.unwrap();
    let epoch = Epoch(2);
    fake.script(move |_, request| match request.epoch < epoch {
        true => fails(Error::EpochChanged { namespace: name(), epoch, mode: Mode::Eventual }),
        false => data(Outcome::Written(stamp(2)), Meta { epoch, token: Some(Token::default()), ..meta(0) }),
    });
    lease.lost().await;
    let revoked = lease.revoke().await;
    assert!(matches!(revoked, Err(ClientError::Cluster(Error::Unsupported { .. }))), "{revoked:?}");
    let requests = fake.requests();
    assert!(requests.iter().all(|(_, request)| request.epoch < epoch || !request.op.is_write()), "{requests:?}");
}
