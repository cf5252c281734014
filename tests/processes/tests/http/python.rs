//! The tests that only the Python package needs. Each runs with the blocking client and with that for asyncio.

use anyhow::Result;
use duet_kit::{Layout, root};

use super::{Served, output, python};

#[test]
#[ignore = "make test-all: needs other programs"]
fn calls_check_their_arguments_and_survive_slow_and_broken_answers() -> Result<()> {
    output(python()?.arg(root().join("tests/clients/requests_sent.py")))?;
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn updates_mirrors_and_locks_work_with_a_node() -> Result<()> {
    let served = Served::start(Layout::local(1), "")?;
    served.duet("ns create strong")?;
    served.duet("ns create eventual --mode eventual")?;

    output(python()?.arg(root().join("tests/clients/habits.py")).env("DUET_URLS", served.urls.join(",")))?;
    Ok(())
}
