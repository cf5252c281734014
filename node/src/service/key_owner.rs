//! The [owner](duet_proto::idempotency) of an idempotency key. The node that knows the client adds it to the request.

use duet_proto::{DataRequest, Error, Request, Requester, Who, idempotency};

/// Returns the request with its owner, if it has an idempotency key.
///
/// # Errors
/// If a client names an owner itself. It could read the saved answers of that user, or block them.
pub(super) fn add(requester: &Requester, request: &DataRequest) -> Result<Option<Box<Request>>, Error> {
    let Some(attempt) = request.attempt.filter(|_| !matches!(requester.who, Who::Node(_))) else { return Ok(None) };
    if request.options.key_owner.is_some() || idempotency::is_owner(attempt.session) {
        return Err(Error::InvalidRequest { why: "only a node may name the owner of an idempotency key".into() });
    }
    if !request.options.has_idempotency_key {
        return Ok(None);
    }

    let mut request = request.clone();
    request.options.key_owner = idempotency::owner(&requester.who);
    Ok(Some(Box::new(Request::Data(request))))
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, Mutation, NamespaceName, NodeId, Op, Role, SessionId, WriteId};

    use super::*;

    fn write(session: SessionId) -> DataRequest {
        let put = Op::Write { mutation: Mutation::put("k", "v") };
        let attempt = Some(WriteId { session, sequence: 1, answered_below: 0, seen: 0, epoch: Epoch::FIRST });
        DataRequest { attempt, ..DataRequest::new(NamespaceName::new("orders").unwrap(), put) }
    }

    #[test]
    fn only_a_node_names_an_owner() {
        let ada = Requester { who: Who::Client { name: "ada".into(), role: Role::Client }, address: None };
        let owner = idempotency::owner(&ada.who).unwrap();
        let mut request = write(SessionId(7));
        assert_eq!(add(&ada, &request), Ok(None));

        request.options.has_idempotency_key = true;
        let checked = add(&ada, &request).unwrap().unwrap();
        let checked = checked.data().unwrap();
        assert_eq!(checked.options.key_owner, Some(owner));

        assert_eq!(add(&Requester::node(NodeId(1)), checked), Ok(None));
        assert!(add(&ada, checked).is_err());
        assert!(add(&ada, &write(owner)).is_err());
    }
}
