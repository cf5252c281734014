//! Clients that know only an old position of the log.

use duet_proto::Error;

use super::{behind::led_by_one, *};

impl Script {
    /// Sends the first write of a session to a follower.
    fn first_write(&mut self, session: u128, seen: u64) -> PendingAnswer {
        let session = SessionId(session);
        let attempt = Some(WriteId { session, sequence: 1, answered_below: 0, seen, epoch: ID.epoch });
        let op = Op::Write { mutation: Mutation::put("k", "v") };
        let call = DataRequest { attempt, ..DataRequest::new(NamespaceName::system(), op) };
        let (reply, answer) = Reply::channel();
        let deadline = self.now + Duration::from_secs(10);
        self.nodes.get_mut(&2).unwrap().host.call(ID, call, Hlc::ZERO, deadline, reply, self.now);
        answer
    }

    fn settle(&mut self) {
        self.run_all(&mut String::new());
        self.soon(&mut String::new());
    }
}

#[test]
fn an_expired_write_is_refused_without_the_log() {
    let mut script = led_by_one();
    // The table forgets its oldest sessions, which raises the floor.
    for round in 0..50 {
        let seen = script.applied(2);
        for session in 1..=100 {
            script.first_write(round * 100 + session, seen);
        }
        script.settle();
    }

    let answer = script.first_write(9000, 0).try_take();
    assert!(matches!(answer, Some(Err(Error::SessionExpired { seen: 0, .. }))), "{answer:?}");

    // The table still has the answer of this write, so the old position does not matter.
    let mut repeated = script.first_write(5000, 0);
    script.settle();
    assert!(matches!(repeated.try_take(), Some(Ok(_))));
}
