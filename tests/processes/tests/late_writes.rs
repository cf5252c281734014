//! Exports, backups and snapshots tell that late writes are missing.

use anyhow::{Result, ensure};
use duet_processes::{Cluster, Relays, until, until_some};

use crate::commands::{refuse, run, succeed};

/// Runs a command that must succeed. Returns its output and its messages.
fn output_and_messages(cluster: &Cluster, command: &str) -> Result<(String, String)> {
    let output = cluster.duet(None, &["--timeout", "20s"])?.args(command.split(' ')).output()?;
    ensure!(output.status.success(), "{command}: {output:?}");
    Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
}

#[test]
fn saved_files_tell_what_a_switch_has_left_out() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = Cluster::start(relays.layout())?;
    succeed(&cluster, "ns create shop --mode eventual")?;
    succeed(&cluster, "put shop first 1 --copies 3")?;

    // Node 3 alone has a write, and the others switch without it.
    relays.split(&[3]);
    succeed(&cluster, "put shop late 2 --only-nodes 3")?;
    let switch = "ns switch shop --to strong --without 3 --yes --only-nodes 1,2";
    until("the others have switched", || Ok(run(&cluster, switch)?.0 == 0))?;
    succeed(&cluster, "put shop newer 3 --only-nodes 1,2")?;

    // An export comes from the majority, and names the gap.
    let (records, said) = until_some("the catalog answers in time", || {
        let (records, said) = output_and_messages(&cluster, "export shop - --format tsv")?;
        Ok((!said.contains("no node has reached a majority")).then_some((records, said)))
    })?;
    ensure!(records == "first\t1\nnewer\t3\n", "{records}");
    ensure!(said.contains("shop may lack late writes of node 3"), "{said}");

    // The node that is cut off still exports what it has.
    let (records, said) = output_and_messages(&cluster, "export shop - --format tsv --only-nodes 3")?;
    ensure!(records == "first\t1\nlate\t2\n", "{records}");
    ensure!(said.contains("no node has reached a majority"), "{said}");

    // A snapshot shows the gap to those who have not seen the exit code of its save.
    let file = cluster.path("shop.duet").display().to_string();
    refuse(&cluster, &format!("snapshot save {file}"), 5, "late writes of node 3")?;
    let (_, said) = output_and_messages(&cluster, &format!("snapshot verify {file}.incomplete"))?;
    ensure!(said.contains("incomplete: shop may lack writes of node 3"), "{said}");

    relays.heal();
    until("the export is whole, and has no warning", || {
        let (records, said) = output_and_messages(&cluster, "export shop - --format tsv")?;
        Ok(records.lines().count() == 3 && !said.contains("warning"))
    })
}
