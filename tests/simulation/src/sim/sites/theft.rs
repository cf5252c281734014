//! The requests that a thief can make with the key of a site.

use std::{net::IpAddr, sync::Arc};

use bytes::Bytes;
use duet_proto::{
    Action, Admin, Check, Condition, DataRequest, Element, Epoch, Error, Expect, KeyRange, Lifetime, NamespaceName,
    NodeId, Op, Query, Request, RequestOptions, Response, Test,
    deferred::{Era, Handling, Intent, Mark, MarkId, Replay, ReplayedWrite, Seen, Terms},
    sites::{self, Fetch, Series, SiteRequest},
    wire,
};
use duet_transport::{Connection, Connector};
use tokio::{sync::mpsc, time::sleep};

use super::{Office, Shop, contents, scripts::NOTICE};
use crate::sim::{Bug, Finding, Plan, placement::check, simulate, text, until, world::address};

/// Runs one seed.
///
/// # Errors
/// If the key of a site reads or changes more than its own keys, or holds up the writes of another site.
pub fn run_stolen_site(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let mut office = Office::start(&Plan::scripted(seed), planted).await?;
        let mut stolen = office.open_shop(1).await?;
        let mut other = office.open_shop(2).await?;
        stolen.machine.crash()?;
        other.machine.set_link(false);
        other.namespace("carts")?.put("shop-2/cart", "own").await.map_err(text)?;
        let waiting = other.namespace("carts")?.deferred().all().await.map_err(text)?;
        let number = waiting.first().ok_or("an eventual write of a site does not wait")?.ticket.number;

        let network = Arc::new(office.run.world.net.host(IpAddr::from([10, 0, 4, 1])));
        let tls = stolen.machine.site_tls.clone().with_calendar(office.run.world.calendar());
        let connector = Connector::with(tls, network, Default::default(), Some(seed));
        let connection = connector.connect(&address(1).to_string(), None).await.map_err(text)?;
        let mut thief = Thief { answers: connection.incoming().ok_or("no answers")?, connection };

        // The cluster is open, so any client could make these requests.
        let carts = NamespaceName::new("carts").map_err(text)?;
        let data = |op| Request::Data(DataRequest::new(carts.clone(), op));
        let ranges = vec![KeyRange::prefix("shop-1/"), KeyRange::prefix("shop-2/")];
        let fetch = Fetch {
            namespace: carts.clone(),
            ranges,
            since: None,
            spans: Vec::new(),
            site: NodeId(0),
            series: Vec::new(),
        };
        for request in [
            Request::Query(Query::Topology),
            Request::Query(Query::Report),
            Request::Admin(Admin::DeleteNamespace { name: carts.clone() }, RequestOptions::default()),
            Request::Query(Query::Site(SiteRequest::Fetch(fetch).into())),
            data(Op::Get { key: "shop-2/cart".into() }),
            data(Op::Batch { actions: vec![put("shop-2/cart")] }),
        ] {
            let answer = thief.ask(&request).await?;
            let is_refused = matches!(answer, Response::Error(Error::Denied(_) | Error::Unauthorized { .. }));
            check(is_refused, &format!("a stolen site gets {answer:?} for {request:?}"))?;
        }

        // It names the mark of the other shop, writes that one's key, reads it by a condition, and writes a hidden record.
        let victim = sites::id_of("shop-2");
        let mark = MarkId::of_series(victim, Series::of(number));
        let spying = Condition { range: KeyRange::key("shop-2/cart"), test: Test::State(Expect::Absent) };
        let changes =
            [(put("shop-2/cart"), None), (put("shop-1/spy"), Some(spying)), (put(Mark::key(mark, victim)), None)];
        let write = |(number, (change, unchanged))| ReplayedWrite {
            number,
            intent: Intent { changes: vec![change], ..Intent::default() },
            handling: Handling::Checked {
                terms: Terms { seen: vec![Seen { unchanged, ..Seen::default() }], ..Terms::default() },
                otherwise: Vec::new(),
            },
            ..ReplayedWrite::default()
        };
        let writes = (number..).zip(changes).map(write).collect();
        let replay = Replay { node: victim, mark, era: Era { epoch: Epoch::FIRST, generation: 0 }, after: 0, writes };
        let id = office.run.admin.namespace("carts").await.map_err(text)?.id;
        let answer = thief.ask(&Request::Data(replay.into_request(carts, id))).await?;
        check(matches!(answer, Response::Data(_)), &format!("a replay with refused writes gets {answer:?}"))?;

        other.machine.set_link(true);
        office.await_equal(&other).await?;
        until(async || {
            let found = Vec::from_iter(contents(&office.carts, &KeyRange::prefix("shop-")).await?);
            check(found == [("shop-2/cart".into(), "own".into())], &format!("after a theft, the carts are {found:?}"))
        })
        .await?;
        run_a_foreign_refusal(&office, &other, &mut thief).await?;
        other.machine.crash()?;
        office.run.finish().await
    })
}

/// A second run takes its ticket off the list, so the thief names that of the other shop.
async fn run_a_foreign_refusal(office: &Office, other: &Shop, thief: &mut Thief) -> Result<(), String> {
    other.machine.set_link(false);
    let in_stock = [(Element::counter("tart"), Check::AtLeast(1))];
    let sale = other.namespace("stock")?.batch().when_elements(in_stock, |then| then.add("tart", -1), |other| other);
    drop(sale.run_or_defer().await.map_err(text)?);
    other.machine.set_link(true);
    let listed = async || office.stock.deferred().all().await.map_err(text)?.pop().ok_or("no refusal".to_owned());
    let ticket = until(listed).await?.ticket;

    let mut run = DataRequest::new(office.stock.name().clone(), Op::Batch { actions: vec![put("forged")] });
    run.options.runs_again = Some(ticket.into());
    let answer = thief.ask(&Request::Data(run)).await?;
    check(matches!(answer, Response::Data(_)), &format!("a write of a site gets {answer:?}"))?;
    sleep(NOTICE).await;
    listed().await.map(drop).map_err(|_| "after a theft, the refusal of another site is gone".into())
}

struct Thief {
    connection: Connection,
    answers: mpsc::Receiver<Bytes>,
}

impl Thief {
    async fn ask(&mut self, request: &Request) -> Result<Response, String> {
        self.connection.send(wire::encode_request(1, 10_000, request)).map_err(text)?;
        let answer = self.answers.recv().await.ok_or("the node has closed the connection")?;
        Ok(wire::decode_response(&answer).map_err(text)?.1)
    }
}

fn put(key: impl Into<Bytes>) -> Action {
    Action::Put { key: key.into(), value: "forged".into(), lifetime: Lifetime::Unlimited }
}
