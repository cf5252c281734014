//! Writes whose callers did not wait for the answer, and the writes that
//! follow them.

use std::{
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    time::Duration,
};

use duet_client::{Batch, KeyRange, Namespace, SessionToken};
use duet_proto::{Error, Hlc, Mode, Response};
use tokio::time::timeout;

use crate::fake::{Act, Fake, cluster, fails, written};

/// Three members of an eventual namespace. `first` answers the first write, and they accept the
/// others.
fn members(first: impl Fn() -> Act + Send + 'static) -> Fake {
    let asked = AtomicU32::new(0);
    let fake = Fake::new(3, move |_, _| if asked.fetch_add(1, SeqCst) == 0 { first() } else { written(900) });
    fake.stage(|stage| stage.modes[0].1 = Mode::Eventual);
    fake
}

/// Starts a write, and drops it before its answer.
async fn abandon(orders: &Namespace, value: Vec<u8>) {
    assert!(timeout(Duration::from_millis(20), orders.put("k", value)).await.is_err(), "it was answered");
}

#[tokio::test(start_paused = true)]
async fn a_write_is_stamped_after_those_that_were_abandoned() {
    let mut fake = members(|| Act::Silence);
    let orders = fake.orders().await;
    abandon(&orders, vec![1]).await;
    orders.put("other", "new").await.unwrap();
    orders.put("k", "new").await.unwrap();
    let [old, other, new] = fake.windows()[..] else { panic!("three writes were sent") };
    assert!(old.before < Hlc::MAX && new.after >= old.before && new.before > new.after, "{old:?} {new:?}");
    assert_eq!(other.after, Hlc::ZERO, "another key has nothing to do with it");
}

#[tokio::test(start_paused = true)]
async fn a_write_of_unknown_outcome_is_remembered() {
    for act in [|| Act::Break, || fails(Error::OutcomeUnknown { why: "stopping".into() })] {
        let mut fake = members(act);
        let orders = fake.orders().await;
        cluster(orders.put("k", "old").await);
        orders.put("k", "new").await.unwrap();
        let [old, new] = fake.windows()[..] else { panic!("two writes were sent") };
        assert!(new.after >= old.before, "{old:?} {new:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_token_carries_abandoned_writes() {
    let mut fake = members(|| Act::Silence);
    let orders = fake.orders().await;
    abandon(&orders, vec![1]).await;
    let token: SessionToken = orders.session_token().to_string().parse().unwrap();
    let elsewhere = fake.orders().await;
    elsewhere.resume_session(&token);
    elsewhere.put("k", "new").await.unwrap();
    let [old, new] = fake.windows()[..] else { panic!("two writes were sent") };
    assert!(new.after >= old.before, "{old:?} {new:?}");
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_says_what_became_of_a_write() {
    let soon = Duration::from_millis(100);
    let Act::Answer(done) = written(800) else { unreachable!() };
    let refused = Response::Error(Error::Overloaded { why: "test".into() });
    for (answer, after) in [(done, crate::fake::stamp(800).hlc), (refused, Hlc::ZERO)] {
        let mut fake = members(move || Act::Late(soon, answer.clone()));
        let orders = fake.orders().await;
        abandon(&orders, vec![1]).await;
        orders.put("k", "new").await.unwrap();
        let [old, new] = fake.windows()[..] else { panic!("two writes were sent") };
        assert!((after..old.before).contains(&new.after), "{old:?} {new:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_came_too_late_is_sent_again() {
    let mut fake = members(|| fails(Error::Late { now_ms: 1 << 46 }));
    let orders = fake.orders().await;
    orders.put("k", "v").await.unwrap();
    let [first, second] = fake.windows()[..] else { panic!("it is sent twice") };
    assert!(first.before.millis() < 1 << 46 && second.before.millis() > 1 << 46, "{first:?} {second:?}");
}

#[tokio::test(start_paused = true)]
async fn a_large_write_that_was_abandoned_never_arrives() {
    let mut fake = members(|| written(1));
    let orders = fake.orders().await;
    for _ in 0..3 {
        let large = orders.put("k", vec![0; 4 << 20]);
        assert!(timeout(Duration::from_millis(2), large).await.is_err());
    }
    orders.put("k", "new").await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(fake.requests().len(), 1, "the connection has outlived the others");
}

#[tokio::test(start_paused = true)]
async fn a_repeatable_write_is_sent_to_another_member() {
    for act in [|| Act::Break, || Act::Silence] {
        let mut fake = members(act);
        fake.orders().await.repeatable(true).put("k", "v").await.unwrap();
        let [first, second] = fake.windows()[..] else { panic!("two copies were sent") };
        assert_eq!(first.since, None);
        assert!(
            second.since.unwrap() < first.before,
            "a time before the stamp of the first copy: {first:?} {second:?}"
        );
        let asked = fake.asked();
        assert!(asked.len() == 2 && asked[0] != asked[1], "{asked:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_field_or_delete_of_a_range_undoes_no_later_write() {
    let writes: [fn(Batch) -> Batch; 2] =
        [|batch| batch.set_field("k", "state", "old"), |batch| batch.delete_range(KeyRange::prefix("k"))];
    for write in writes {
        let mut fake = members(|| Act::Silence);
        let orders = fake.orders().await;
        assert!(timeout(Duration::from_millis(20), write(orders.batch()).run()).await.is_err(), "it was answered");

        orders.delete("k").await.unwrap();
        let [old, new] = fake.windows()[..] else { panic!("two writes were sent") };
        assert!(old.before < Hlc::MAX && new.after >= old.before, "{old:?} {new:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_strong_write_fences_an_abandoned_one_of_its_key() {
    let mut fake = Fake::new(1, |_, request| match request.attempt.map(|attempt| attempt.sequence) {
        Some(1) => {
            let Act::Answer(answer) = written(1) else { panic!("a write has an answer") };
            Act::Late(Duration::from_millis(200), answer)
        }
        Some(2) => Act::Silence,
        _ => written(2),
    });
    let orders = fake.orders().await;

    // While an older write runs, a write is abandoned. Only the next write of its key waits.
    let later = async {
        abandon(&orders, vec![1]).await;
        orders.put("other", "new").await.unwrap();
        orders.put("k", "new").await.unwrap();
    };
    let (older, ()) = tokio::join!(biased; orders.put("older", "v"), later);
    older.unwrap();

    let attempts = fake.requests().into_iter().filter_map(|(_, request)| request.attempt);
    let numbers = Vec::from_iter(attempts.map(|attempt| (attempt.sequence, attempt.answered_below)));
    assert_eq!(numbers, [(1, 1), (2, 1), (3, 1), (4, 4)]);
}
