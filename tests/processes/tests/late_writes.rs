//! The commands tell that late writes are missing, although the node that has them does not know of the switch.

use anyhow::{Result, ensure};
use duet_kit::{Cluster, Relays, until, until_some};
use duet_proto::Role;

use crate::commands::{document, refuse, run, succeed};

/// Runs a command that must succeed. Returns its output and its messages.
fn output_and_messages(cluster: &Cluster, command: &str) -> Result<(String, String)> {
    let output = cluster.duet(None, &["--timeout", "20s"])?.args(command.split(' ')).output()?;
    ensure!(output.status.success(), "{command}: {output:?}");
    Ok((String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
}

/// Exports `shop`. Returns the exit code, the records and the messages.
fn export(cluster: &Cluster, nodes: &str) -> Result<(Option<i32>, String, String)> {
    let arguments = ["--timeout", "20s", "export", "shop", "-", "--format", "tsv", "--only-nodes", nodes];
    let output = cluster.duet(None, &arguments)?.output()?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?))
}

/// Returns a cluster whose namespace `shop` has become strong without node 3, which alone has the key `late`.
fn switched_without_a_node(relays: &Relays) -> Result<Cluster> {
    let cluster = Cluster::start(relays.layout())?;
    succeed(&cluster, "ns create shop --mode eventual")?;
    succeed(&cluster, "put shop first 1 --copies 3")?;

    relays.split(&[3]);
    succeed(&cluster, "put shop late 2 --only-nodes 3")?;
    let switch = "ns switch shop --to strong --without 3 --yes --only-nodes 1,2";
    until("the others have switched", || Ok(run(&cluster, switch)?.0 == 0))?;
    succeed(&cluster, "put shop newer 3 --only-nodes 1,2")?;
    Ok(cluster)
}

#[test]
fn a_cut_off_node_does_not_count_as_one_without_late_writes() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = switched_without_a_node(&relays)?;

    let shown = document(&cluster, "ns show shop --late")?;
    ensure!(shown["late"]["unreachable"]["3"].is_string(), "{shown}");

    refuse(&cluster, "ns forget shop 3", 2, "number is unknown")
}

#[test]
fn an_export_obeys_the_permissions_of_the_majority() -> Result<()> {
    let relays = Relays::open(3)?;
    let mut cluster = switched_without_a_node(&relays)?;
    succeed(&cluster, "grant --closed --yes --only-nodes 1,2")?;
    cluster.certify_client("app", Role::Client)?;

    // The command connects to node 3 first, which would still answer with old data.
    let mut export = cluster.duet(None, &["export", "shop", "-"])?;
    export.env("DUET_ENDPOINTS", cluster.address(3)?);
    export.env("DUET_CERT", cluster.path("app.pem")).env("DUET_KEY", cluster.path("app.key"));
    let said = until_some("the catalog answers in time", || {
        let said = String::from_utf8(export.output()?.stderr)?;
        Ok((!said.contains("no node has reached a majority")).then_some(said))
    })?;
    ensure!(said.contains("permission denied"), "{said}");
    Ok(())
}

#[test]
fn saved_files_tell_what_a_switch_has_left_out() -> Result<()> {
    let relays = Relays::open(3)?;
    let cluster = switched_without_a_node(&relays)?;

    // An export comes from the majority, and names the gap.
    let (code, records, said) = until_some("the catalog answers in time", || {
        Ok(Some(export(&cluster, "1,2,3")?).filter(|(.., said)| !said.contains("no node has reached a majority")))
    })?;
    ensure!(code == Some(5) && records == "first\t1\nnewer\t3\n", "{records}");
    ensure!(said.contains("shop may lack late writes of node 3"), "{said}");

    // The node that is cut off still exports what it has.
    let (code, records, said) = export(&cluster, "3")?;
    ensure!(code == Some(5) && records == "first\t1\nlate\t2\n", "{records}");
    ensure!(said.contains("no node has reached a majority"), "{said}");

    // A snapshot shows the gap to those who have not seen the exit code of its save.
    let file = cluster.path("shop.duet").display().to_string();
    refuse(&cluster, &format!("snapshot save {file}"), 5, "late writes of node 3")?;
    let (_, said) = output_and_messages(&cluster, &format!("snapshot verify {file}.incomplete"))?;
    ensure!(said.contains("incomplete: shop may lack writes of node 3"), "{said}");

    // With --local, the other replicas of a strong namespace are no gap.
    let (_, said) = output_and_messages(&cluster, &format!("snapshot save {file} --local --only-nodes 1,2"))?;
    ensure!(!said.contains("may lack writes of"), "{said}");

    relays.heal();
    until("the export is whole", || {
        let (code, records, _) = export(&cluster, "1,2,3")?;
        ensure!(code != Some(0) || records.lines().count() == 3, "{records}");
        Ok(code == Some(0))
    })
}
