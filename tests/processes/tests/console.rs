//! Runs the scripts of `tests/console` in Chromium. They use the console of three real nodes, and say when one must die.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::Stdio,
};

use anyhow::{Context, Result, bail, ensure};
use duet_kit::{Cluster, Layout, Port, binary, contest, installed, node_script, root};

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_task_works_with_the_mouse() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "tasks.js", "mouse")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_task_works_with_the_keyboard_alone() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "tasks.js", "keyboard")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn typed_values_folders_and_files_work_in_a_strong_namespace() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "data.js", "strong")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn typed_values_folders_and_files_work_in_an_eventual_namespace() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "data.js", "eventual")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn an_administrator_manages_the_cluster_with_the_keyboard() -> Result<()> {
    let mut layout = Layout::local(3);
    for (host, zone) in layout.hosts.iter_mut().zip(["paris", "paris", "lyon"]) {
        host.settings = format!("zone = \"{zone}\"");
    }
    browse(Cluster::start(layout)?, "administration.js", "keyboard")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_console_of_a_node_has_the_rights_of_its_user() -> Result<()> {
    browse_node("users.js")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_team_sees_and_changes_only_its_own_part() -> Result<()> {
    browse_node("team.js")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn deferred_writes_are_shown_run_again_and_dismissed() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "deferred.js", "keyboard")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn wrong_edits_ttls_and_permissions_need_no_terminal() -> Result<()> {
    browse(Cluster::start(Layout::local(1))?, "repairs.js", "keyboard")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn late_failed_and_lost_answers_mislead_no_page() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "answers.js", "web")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn late_failed_and_lost_answers_mislead_no_user_with_a_login() -> Result<()> {
    browse_node("answers.js")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn late_failed_and_lost_answers_mislead_no_page_of_a_cut_off_node() -> Result<()> {
    browse(Cluster::start(Layout::local(3))?, "answers.js", "cut-off")
}

/// Runs a script against the console that node 1 serves.
fn browse_node(script: &str) -> Result<()> {
    let port = Port::claim()?;
    let mut layout = Layout::local(3);
    let address = format!("127.0.0.1:{}", port.number());
    layout.hosts[0].settings = format!("web.listen = \"{address}\"\nweb.cert = \"web.pem\"\nweb.key = \"web.key\"");
    let mut cluster = Cluster::prepare(layout)?;
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(cluster.node_folder(1).join("web.pem"), issued.cert.pem())?;
    fs::write(cluster.node_folder(1).join("web.key"), issued.signing_key.serialize_pem())?;
    cluster.revive_all()?;
    browse(cluster, script, &format!("https://{address}"))
}

fn browse(mut cluster: Cluster, script: &str, argument: &str) -> Result<()> {
    let mut script = node_script(&root().join("tests/console").join(script))?;
    let chromium = installed("chromium")?;
    script.envs(cluster.duet(None, &[])?.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("DUET", binary("duet")?).env("CHROMIUM", chromium).arg(argument);
    // If this function returns early, the script finds its standard input closed, and ends.
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut answers = child.stdin.take().context("standard input")?;
    for line in BufReader::new(child.stdout.take().context("standard output")?).lines() {
        match line?.split_once(' ') {
            Some(("kill", node)) => cluster.kill(node.parse()?)?,
            Some(("revive", node)) => cluster.revive(node.parse()?)?,
            Some(("start", node)) => cluster.spawn(node.parse()?)?,
            Some(("contest", key)) => tokio::runtime::Runtime::new()?.block_on(async {
                anyhow::Ok(contest(&cluster.client().await?.namespace("carts")?, key.to_owned().into()).await?)
            })?,
            other => bail!("the script asks for {other:?}"),
        }
        writeln!(answers, "done")?;
    }
    ensure!(child.wait()?.success(), "the script has failed");
    Ok(())
}
