//! Runs `tests/clients/scenarios.txt` with each client library. The head of that file explains its language.
//!
//! ```text
//! library ──▶ (nginx or HAProxy) ──▶ wire ──▶ nodes ◀──▶ relays between the nodes
//! └─────────── a participant ───────────┘     └───────── the testbed ───────────┘
//! ```
//!
//! There is one participant for each library, way and mode. All participants run a scenario side by side, each in its
//! own namespace. They wait for each other before a fault of the cluster, so each fault happens once.

mod coverage;
mod driver;
mod library;
mod participant;
mod script;
mod testbed;
mod wire;
mod witness;

use std::{env, thread, time::Instant};

use anyhow::{Context, Result, ensure};
use duet_client::Mode;

use self::{
    driver::Package,
    participant::{Participant, Way},
    script::{Phase, Scenario},
    testbed::Testbed,
};
use super::{TLS, proxy::ProxyKind};

/// In the test with proxies, only these ways run the scenarios that have no fault: each package and each proxy once.
const WITHOUT_FAULTS: [Way; 3] = [
    Way::Http(Package::PythonBlocking, None),
    Way::Http(Package::PythonAsyncio, Some(ProxyKind::Haproxy)),
    Way::Http(Package::JavaScript, Some(ProxyKind::Nginx)),
];

#[test]
fn rust() -> Result<()> {
    run("", &[Way::Rust])
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn packages_directly_and_through_proxies() -> Result<()> {
    let proxies = [None, Some(ProxyKind::Nginx), Some(ProxyKind::Haproxy)];
    let ways = Package::ALL.map(|package| proxies.map(|proxy| Way::Http(package, proxy)));
    run("", ways.as_flattened())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn packages_with_tls() -> Result<()> {
    run(TLS, &Package::ALL.map(|package| Way::Http(package, None)))
}

/// Runs all scenarios, or those whose titles contain one of the comma-separated texts in `DUET_SCENARIOS`.
fn run(settings: &str, ways: &[Way]) -> Result<()> {
    let wanted = env::var("DUET_SCENARIOS").unwrap_or_default();
    let mut scenarios = script::load()?;
    scenarios.retain(|scenario| wanted.split(',').any(|part| scenario.title.contains(part)));
    ensure!(!scenarios.is_empty(), "no title contains {wanted:?}");

    let mut remaining = scenarios.iter().peekable();
    let mut failed = Vec::new();
    // A failed scenario leaves its faults behind, so the remaining scenarios get a new cluster.
    while remaining.peek().is_some() {
        let mut testbed = Testbed::start(settings)?;
        let mut participants = Vec::new();
        for &way in ways {
            participants.push(Participant::start(&mut testbed, way, Mode::Strong)?);
            participants.push(Participant::start(&mut testbed, way, Mode::Eventual)?);
        }

        for scenario in remaining.by_ref() {
            let began = Instant::now();
            let result = run_scenario(scenario, &mut testbed, &mut participants);
            println!("{:5.1} s  {}", began.elapsed().as_secs_f32(), scenario.title);

            if let Err(error) = result {
                println!("{error:#}\n{}", testbed.served.cluster.logs());
                failed.push(&scenario.title);
                break;
            }
        }
    }
    ensure!(failed.is_empty(), "these scenarios have failed: {failed:#?}");
    Ok(())
}

fn run_scenario(scenario: &Scenario, testbed: &mut Testbed, participants: &mut [Participant]) -> Result<()> {
    let mut selected = Vec::from_iter(participants.iter_mut().filter(|participant| participant.runs(scenario)));
    if !scenario.has_fault() && selected.iter().any(|participant| participant.has_proxy()) {
        selected.retain(|participant| WITHOUT_FAULTS.contains(&participant.way));
    }
    if selected.is_empty() {
        return Ok(());
    }

    side_by_side(&mut selected, |participant| participant.set_up(scenario))?;
    for phase in &scenario.phases {
        match phase {
            Phase::Steps(steps) => side_by_side(&mut selected, |participant| participant.run(steps))?,
            Phase::Fault(fault) => testbed.apply(fault).with_context(|| format!("* {fault}"))?,
        }
    }
    side_by_side(&mut selected, Participant::tear_down)?;

    if scenario.has_fault() {
        side_by_side(&mut Vec::from_iter(participants), Participant::restart_proxy)?;
    }
    Ok(())
}

/// Does some work with all participants at once. The error names each participant that has failed.
fn side_by_side(
    participants: &mut [&mut Participant],
    work: impl Fn(&mut Participant) -> Result<()> + Sync,
) -> Result<()> {
    let failure = |participant: &mut Participant| {
        let error = work(participant).err()?;
        Some(format!("FAILED {}: {error:#}", participant.name))
    };
    let failures: Vec<_> = thread::scope(|scope| {
        let threads = Vec::from_iter(participants.iter_mut().map(|participant| scope.spawn(|| failure(participant))));
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
