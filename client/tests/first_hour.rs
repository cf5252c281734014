//! Programs as newcomers write them: this file mainly has to compile, without other crates of Duet.

use std::{collections::HashMap, sync::Arc, time::Duration};

use duet_client::{
    Bytes, CallOptions, Change, Client, ClientError, Consistency, Error, Expect, Hlc, Identity, IntoBytes, KeyRange,
    Limits, Namespace, Options, Phase, Resource, Role, ScanLimit, Udp, Value,
};

use crate::fake::{Fake, data, fails, meta, stamp, written};

/// A key with a lifetime of its own, in a future that runs in another task.
async fn read(users: &Namespace, user: &str) -> Result<Option<Value>, ClientError> {
    users.get(user).await
}

/// A generic function around the library.
async fn rename(users: &Namespace, from: impl IntoBytes, to: impl IntoBytes) -> Result<(), ClientError> {
    let from = from.into_bytes();
    if let Some(user) = users.get(&from).await? {
        users.put(to, user.value).await?;
        users.delete(from).await?;
    }
    Ok(())
}

/// Every type of a public function or field has a name.
fn phase_of(client: &Client, name: &str) -> Option<Phase> {
    let topology = client.last_topology()?;
    topology.namespaces.iter().find(|namespace| namespace.name.as_str() == name).map(|namespace| namespace.phase)
}

fn advice(error: &Error) -> &'static str {
    match error {
        Error::TooLarge { what: Resource::Value, .. } => "store it elsewhere",
        Error::Unauthorized { needed: Role::Admin, .. } => "ask an administrator",
        _ => "try again",
    }
}

#[tokio::test(start_paused = true)]
async fn borrowed_keys_and_values_are_taken() {
    let mut fake = Fake::new(1, |_, request| match &request.op {
        duet_proto::Op::Get { .. } => data(duet_proto::Outcome::Value(Some((stamp(1), "v".into()))), meta(1)),
        _ => written(1),
    });
    let client = fake.client().await;
    let users = client.namespace("orders").unwrap();
    let names: HashMap<String, String> = HashMap::from([("ada".into(), "Lovelace".into())]);
    for (name, value) in &names {
        users.put(name, value).await.unwrap();
        assert_eq!(read(&users, name.as_str()).await.unwrap().unwrap().value, "v");
        let users = users.clone();
        let name = name.clone();
        tokio::spawn(async move { read(&users, &name).await }).await.unwrap().unwrap();
    }
    rename(&users, "ada", format!("user/{}", 7)).await.unwrap();
    users.put(b"bytes", vec![0; 3]).await.unwrap();
    users.put(Bytes::from("bytes"), &[1u8, 2][..]).await.unwrap();
    let prefix = String::from("user/");
    let _ = users.scan(KeyRange::prefix(prefix.as_str())).after(&prefix);
    assert_eq!(phase_of(&client, "orders"), Some(Phase::Stable));
    assert_eq!(Hlc::from_millis(5).millis(), 5);
}

#[test]
fn options_are_written_as_a_list_of_fields() {
    let call = CallOptions { consistency: Consistency::Local, ..Default::default() };
    let options = Options { timeout: Duration::from_secs(1), call, ..Default::default() };
    let limits = Limits { idle: Duration::from_secs(9), ..Default::default() };
    let error = Client::builder().network(Arc::new(Udp)).transport(limits).options(options).build().unwrap_err();
    assert!(error.to_string().contains("HOST:PORT"), "{error}");
    assert!("duet://shop/client/web?role=client".parse::<Identity>().is_ok());
    assert_eq!(advice(&Error::TooLarge { what: Resource::Value, size: 2, limit: 1 }), "store it elsewhere");
}

#[tokio::test(start_paused = true)]
async fn a_failed_comparison_is_a_result() {
    let mut fake = Fake::new(1, |_, request| match &request.op {
        duet_proto::Op::CompareAndSet { expect: Expect::Absent, .. } => {
            fails(Error::CompareFailed { found: Some(stamp(3)) })
        }
        _ => written(4),
    });
    let orders = fake.orders().await;
    let refused = orders.compare_and_set("k", None.into(), Change::put("v")).await.unwrap();
    assert_eq!((refused.held, refused.version), (false, Some(stamp(3))));
    let done = orders.compare_and_set("k", refused.version.into(), Change::put("v")).await.unwrap();
    assert_eq!((done.held, done.version), (true, Some(stamp(4))));
}

/// A node skips a limited number of deleted keys for each page.
#[tokio::test(start_paused = true)]
async fn only_the_last_page_is_empty() {
    use duet_proto::{Cursor, Entry, Epoch, Op, Outcome};
    let mut fake = Fake::new(1, |_, request| {
        let Op::Scan { cursor, .. } = &request.op else { panic!("{request:?}") };
        let at = cursor.as_ref().map_or(0, |cursor| cursor.last[0]);
        let entries = match at {
            3 => vec![Entry { key: vec![4].into(), stamp: stamp(1), value: "v".into() }],
            _ => vec![],
        };
        let next = (at < 6).then(|| Cursor { epoch: Epoch(1), last: vec![at + 1].into() });
        data(Outcome::Page { entries, next }, meta(1))
    });
    let orders = fake.orders().await;
    let (entries, next) = orders.scan_page(KeyRange::all(), ScanLimit::default(), None).await.unwrap();
    assert_eq!((entries.len(), next.as_ref().map(|next| next.last[0])), (1, Some(4)));
    assert_eq!(orders.scan_page(KeyRange::all(), ScanLimit::default(), next).await.unwrap(), (vec![], None));
    assert_eq!(fake.asked().len(), 7);
    // A switch while the node skips deleted keys: the scan starts again, in the new epoch.
    let mut asked = 0;
    fake.script(move |_, request| {
        let Op::Scan { cursor, .. } = &request.op else { panic!("{request:?}") };
        asked += 1;
        let epoch = Epoch(if asked == 1 { 1 } else { 2 });
        match cursor {
            Some(_) => fails(Error::EpochChanged {
                namespace: crate::fake::name(),
                epoch,
                mode: duet_client::Mode::Eventual,
            }),
            None if asked == 1 => {
                let next = Some(Cursor { epoch, last: vec![1].into() });
                data(Outcome::Page { entries: vec![], next }, meta(1))
            }
            None => {
                let entries = vec![Entry { key: vec![9].into(), stamp: stamp(1), value: "v".into() }];
                data(Outcome::Page { entries, next: None }, duet_proto::Meta { epoch, ..meta(0) })
            }
        }
    });
    let (entries, next) = orders.scan_page(KeyRange::all(), ScanLimit::default(), None).await.unwrap();
    assert_eq!((entries.len(), next), (1, None));
}
