//! Sites with real processes: their setup, their certificates, the tunnel, and a chain of shops behind NAT.

use std::{
    collections::BTreeMap,
    fs,
    process::{Child, Stdio},
};

use anyhow::{Context, Result, ensure};
use duet_kit::{Link, binary, installed, node_script, root, until};
use serde_json::Value;

use super::{Machine, clocks::DAY_S, size};

impl Machine {
    fn sites(&self) -> Result<BTreeMap<String, Value>> {
        let fleet: Value = serde_json::from_str(&self.run("duet site list --json")?)?;
        let named = |site: &Value| Some((site["name"].as_str()?.to_owned(), site.clone()));
        Ok(fleet["sites"].as_array().into_iter().flatten().filter_map(named).collect())
    }

    /// Waits until a line succeeds with some output.
    fn await_output(&self, line: &str, expected: &str) -> Result<()> {
        let last = || {
            self.run(&format!("{line} 2>&1; duet status 2>&1 || tail log")).unwrap_or_else(|error| error.to_string())
        };
        until(&format!("{line} prints {expected:?}"), || Ok(self.run(line).is_ok_and(|output| output == expected)))
            .with_context(last)
    }

    fn await_link(&self, is_up: bool) -> Result<Value> {
        self.await_status("the link changes", |status| {
            status["centre"].is_object() && status["centre"]["connected_to"].is_string() == is_up
        })
    }
}

#[test]
fn a_site_joins_through_a_tunnel_works_offline_and_is_removed() -> Result<()> {
    let [mut office, mut shop] = [Machine::new()?, Machine::new()?];
    office.set_up("duetd init $LOOPBACK --tunnel-listen $SPARE")?;
    office.run(
        "duet ns create stock; duet add stock tea 5; duet ns create carts --mode eventual; duet put carts other/1 x",
    )?;
    let invite = "duet site invite shop-1 --grant stock --grant carts:shop-1/ --address wss://$SPARE";
    let command = office.run(invite)?;
    shop.fails(&command.replace("duetd init --site", "duetd join"), "use it with: duetd init --site")?;
    office.fails("duet client invite shop-1", "shop-1 is a site")?;
    office.fails("duet site invite shop-2 --grant carts:", "the prefix is empty")?;

    // The site holds its grants, and nothing else.
    shop.set_up(&format!("{command} $LOOPBACK"))?;
    shop.await_output("duet get stock tea --local", "5")?;
    shop.await_output("duet put carts shop-1/ada tea; duet scan carts --prefix shop-1/", "shop-1/ada\ttea")?;
    shop.fails("duet get carts other/1", "lacks the permission")?;
    shop.fails("duet ns switch stock --to eventual --yes", "change it at the centre")?;
    shop.fails("duet node invite", "a site has only one node")?;
    ensure!(office.sites()?["shop-1"]["state"] == "connected");

    // A full namespace still takes a write that needs no space. The office records the outcome of each one.
    office.await_output("duet get carts shop-1/ada", "tea")?;
    office.run("duet ns quota carts --keys 2; duet ns record carts writes")?;
    shop.run("duet put carts shop-1/ada milk; duet put carts shop-1/bob tea")?;
    let outcomes =
        r#"find "$HOME" -name carts.jsonl -exec sed -n 's/.*"replay".*"outcome":"\([a-z_]*\).*/\1/p' {} +"#;
    office.await_output(outcomes, "ok\nquota")?;
    office.run("duet deferred carts --dismiss-all --yes")?;

    // It sells without the office, and through a power failure.
    office.kill();
    shop.await_link(false)?;
    ensure!(shop.run("duet add stock tea -2 --defer; duet del carts shop-1/ada")?.starts_with("deferred: ticket"));
    shop.fails("duet get stock tea", "needs its link to the centre")?;
    shop.kill();
    shop.start()?;
    shop.await_output("duet get stock tea --deferred", "3")?;
    office.start()?;
    office.await_output("duet get stock tea; duet scan carts", "3\nother/1\tx")?;

    // After its removal, its writes wait. A new invitation brings it back with them.
    office.run("duet site remove shop-1")?;
    shop.await_problem("the centre has removed this site")?;
    shop.run("duet add stock tea -1 --defer")?;
    ensure!(office.sites()?.is_empty() && office.run("duet get stock tea")? == "3");
    shop.kill();
    shop.set_up(&format!("{} $LOOPBACK", office.run(invite)?))?;
    office.await_output("duet get stock tea", "2")
}

#[test]
fn the_commands_for_data_and_backups_know_the_copies_of_a_site() -> Result<()> {
    let [mut office, mut shop] = [Machine::new()?, Machine::new()?];
    office.set_up("duetd init $LOOPBACK")?;
    office.run("duet ns create stock; duet ns create carts --mode eventual; duet put carts price 5")?;
    office.run("duet add carts tea 1 --id first; duet snapshot save all.snap; echo secret-word | duet user add boss --password")?;
    office.fails("duet site invite boss", "boss is a user")?;
    office.run("duet grant carts --to billing --read")?;
    office.fails("duet site invite billing --grant stock", "billing has other permissions already")?;
    shop.set_up(&(office.run("duet site invite shop-1 --grant stock --grant carts")? + " $LOOPBACK"))?;
    office.fails("echo secret-word | duet user add shop-1 --password", "shop-1 is a site")?;
    shop.await_output("duet scan stock --local; duet get carts price", "5")?;
    shop.await_output("duet ns show carts --json | grep -c eventual; duet status >&2", "1")?;
    shop.fails("duet ns switch carts --to strong --yes", "change it at the centre")?;

    // Only its own namespaces are the site's to save and to restore.
    let restore = format!("duet snapshot restore {} stock --replace", office.path("all.snap").display());
    shop.fails(&restore, "change it at the centre")?;
    shop.fails("duet snapshot save own.snap carts", "carts is a copy")?;
    shop.run("duet ns create own; duet snapshot save own.snap; duet snapshot restore own.snap --replace")?;
    ensure!(shop.run("duet backup saved >&2; ls saved | grep jsonl")? == "own.jsonl");
    ensure!(shop.run("duet export stock stock.jsonl >&2; duet export carts - | wc -l")? == "2");

    // An export has the writes that wait, and says that it may lack others.
    office.kill();
    shop.await_link(false)?;
    ensure!(shop.run("for _ in 1 2 3; do duet add carts cake 5 --id mine; done")? == "5\n5\n5");
    shop.fails("duet add carts cake 6 --id mine", "was used to add 5")?;
    shop.run("duet expire carts cake 1h")?;
    shop.fails("duet export stock stock.jsonl --timeout 1s", "needs its link to the centre")?;
    shop.fails("duet export carts carts.jsonl --timeout 1s", "may lack writes")?;
    shop.run("grep cake carts.jsonl.incomplete | grep expires_ms")?;

    // None of these writes may undo what the office does meanwhile, or hold up the last one.
    shop.kill();
    office.start()?;
    office.run("duet put carts price 6; duet add carts tea 2")?;
    office.kill();
    shop.start()?;
    shop.run("duet expire carts price 1h; duet put carts tea 100 --counter; duet add carts tea 7 --id first")?;
    shop.run("duet put carts last 1")?;
    office.start()?;
    office.await_output("duet scan carts", "cake\t5\nlast\t1\nprice\t6\ntea\t3")?;
    office.await_output("duet status | grep -c '3 writes of sites refused'", "1")
}

#[test]
fn a_ttl_after_a_power_failure_is_shown_and_exported() -> Result<()> {
    let [mut office, mut shop] = [Machine::new()?, Machine::new()?];
    office.set_up("duetd init $LOOPBACK")?;
    office.run("duet ns create logins --mode eventual; duet put logins motto hello")?;
    shop.set_up(&(office.run("duet site invite shop-1 --grant logins")? + " $LOOPBACK"))?;
    shop.await_output("duet get logins motto", "hello")?;

    // The shop starts without the time of the office.
    office.kill();
    shop.kill();
    shop.start()?;
    shop.run("duet put logins ada first --ttl 1h; duet add logins visits 1; duet expire logins visits 1h")?;
    shop.run("duet get logins ada --details --json | grep 'expires_ms..[0-9]'")?;
    shop.fails("duet export logins logins.jsonl --local", "may be too early")?;
    ensure!(shop.run("grep -c 'expires_ms.*may_expire_early' logins.jsonl.incomplete")? == "2");

    office.start()?;
    office.await_output("duet get logins ada; duet export logins - | grep -c expires_ms", "first\n2")
}

#[test]
#[ignore = "make test-all: takes long"]
fn a_site_renews_its_certificate_also_after_its_expiry() -> Result<()> {
    let [mut office, mut shop] = [Machine::new()?, Machine::new()?];
    office.set_clock(0)?;
    office.set_up("duetd init $LOOPBACK")?;
    shop.set_up(&(office.run("duet ns create stock >&2; duet site invite shop-1 --grant stock")? + " $LOOPBACK"))?;
    shop.await_link(true)?;

    // The clock of the shop stays behind.
    for days in [50, 200] {
        let before = fs::read(shop.path("node/pki/site.pem"))?;
        shop.kill();
        office.set_clock(days * DAY_S)?;
        office.await_change("node/pki/node.pem", &fs::read(office.path("node/pki/node.pem"))?)?;
        shop.start()?;
        shop.await_change("node/pki/site.pem", &before)?;
        office.await_output(&format!("duet put stock day {days}"), "")?;
        shop.await_output("duet get stock day --local", &days.to_string())?;
    }
    Ok(())
}

/// Returns an office with one cake, and its shop.
fn open_shop() -> Result<[Machine; 2]> {
    let [mut office, mut shop] = [Machine::new()?, Machine::new()?];
    office.set_up("duetd init $LOOPBACK")?;
    office.run("duet ns create stock; duet add stock cake 1")?;
    shop.set_up(&(office.run("duet site invite shop-1 --grant stock")? + " $LOOPBACK --api-listen $API"))?;
    shop.await_output("duet get stock cake --local", "1")?;
    Ok([office, shop])
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_till_of_the_manual_sells_with_and_without_its_link() -> Result<()> {
    let [mut office, shop] = open_shop()?;
    shop.run("$(duet client invite till --grant stock --read --write) --dir till")?;
    let python = crate::http::python()?;
    let (_, libraries) = python.get_envs().find(|(name, _)| *name == "PYTHONPATH").context("no libraries")?;
    fs::write(shop.path("till.py"), block_of_manual("py")?)?;
    let libraries = libraries.unwrap_or_default().display();
    let sell = || shop.run(&format!("set -a; . till/client.env; PYTHONPATH='{libraries}' python3 till.py"));

    ensure!(sell()? == "sold");
    office.kill();
    ensure!(sell()?.starts_with("sold offline"));
    office.start()?;
    office.await_output("duet scan stock | cut -c 1-4", "cake\nover\nsold")
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_console_shows_the_fleet_and_the_link_of_a_site() -> Result<()> {
    let [mut office, shop] = open_shop()?;
    office.run("duet site invite shop-2")?;
    office.run("duet ns create carts --mode eventual; duet grant carts --to shop-1 --read --write")?;
    office.run("duet put stock note first; duet put carts note first --ttl 1h; duet add carts visits 100")?;
    shop.await_output("duet get stock note --local; duet get carts visits", "first\n100")?;
    let browse = |machine: &Machine, script, place| {
        let mut script = node_script(&root().join("tests/console").join(script))?;
        script.env("DUET", binary("duet")?).env("CHROMIUM", installed("chromium")?);
        script.env("XDG_CONFIG_HOME", machine.path(".config")).stdin(Stdio::null());
        ensure!(script.arg(place).status()?.success(), "the script has failed at the {place}");
        Ok(())
    };
    browse(&office, "sites.js", "centre")?;
    office.kill();
    shop.await_link(false)?;
    browse(&shop, "sites.js", "site")?;
    browse(&shop, "answers.js", "site")?;

    // The edits have kept the TTL.
    office.start()?;
    office.await_output("duet get carts visits; duet export carts - | grep -c 'losing.*expires_ms'", "103\n1")
}

/// Returns the first block of a language in the page on sites.
fn block_of_manual(language: &str) -> Result<String> {
    let manual = fs::read_to_string(root().join("docs/sites.md"))?;
    let block = manual.split("```").find_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    Ok(block.with_context(|| format!("the manual has no block for {language}"))?.into())
}

/// The nginx of the manual. It ends with this value.
struct Nginx(Child);

impl Nginx {
    fn start(on: &Machine, node: &str) -> Result<Nginx> {
        let location = block_of_manual("nginx")?.replace("10.0.0.1", node);
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let config = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {} server {{ listen 443 ssl;
             ssl_certificate web.pem; ssl_certificate_key web.key; {location} }} }}",
            paths.concat()
        );
        let issued = rcgen::generate_simple_self_signed(["office.example".to_owned()])?;
        for (name, text) in
            [("nginx.conf", config), ("web.pem", issued.cert.pem()), ("web.key", issued.signing_key.serialize_pem())]
        {
            fs::write(on.path(name), text)?;
        }
        let command = format!("exec '{}' -p . -e stderr -c nginx.conf", installed("nginx")?.display());
        Ok(Nginx(on.shell(&command)?.spawn()?))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// A shop, and the numbers of its sales.
struct Shop {
    machine: Machine,
    name: String,
    sales: Vec<u64>,
    next: u64,
}

impl Shop {
    /// Each sale takes a cake, or notes that there was none. It also goes into a cart.
    fn sell(&mut self) -> Result<()> {
        for _ in 0..size("DUET_SITE_SALES", 4) {
            self.next += 1;
            let Shop { name, next, .. } = self;
            let note = |folder: &str| format!(r#"{{"add": "{folder}/{name}/{next}", "amount": 1}}"#);
            let sale = format!(
                r#"{{"compare": [{{"key": "cake", "counter": true, "at_least": 1}}], "then": [{{"add": "cake", "amount": -1}}, {}], "else": [{}]}}"#,
                note("sold"),
                note("oversold")
            );
            self.machine.run(&format!("echo '{sale}' | duet txn stock --defer || [ $? = 4 ]"))?;
            self.machine.run(&format!("duet add carts {name}/{next} 1 --defer"))?;
            self.sales.push(self.next);
        }
        Ok(())
    }
}

#[test]
#[ignore = "make test-all: needs root"]
fn an_office_and_five_shops_behind_nat_keep_exact_books() -> Result<()> {
    let link = Link::make(8)?;
    let hosts = link.layout().hosts;
    let [mut a, mut b, mut c] = [Machine::on(&hosts[0])?, Machine::on(&hosts[1])?, Machine::on(&hosts[2])?];
    a.set_up(&format!("duetd init --advertise {}", hosts[0].address))?;
    b.set_up(&(a.run("duet node invite")? + " --tunnel-listen 0.0.0.0:7444"))?;
    c.set_up(&a.run("duet node invite")?)?;
    let cakes = 15 * size("DUET_SITE_SALES", 4);
    a.run(&format!("duet ns create stock; duet add stock cake {cakes}; duet ns create carts --mode eventual"))?;
    a.await_redundancy(3)?;
    let _nginx = Nginx::start(&a, &hosts[1].address.to_string())?;
    until("nginx listens", || Ok(a.run("ss -ltn | grep -q :443").is_ok()))?;

    // The router of the last shop drops UDP.
    let mut shops = Vec::new();
    for router in 4..=8 {
        let name = format!("shop-{router}");
        let mut machine = Machine::on(&link.behind_nat(router, router < 8)?)?;
        let addresses = format!("{0},wss://{0}", hosts[0].address);
        machine.set_clock(0)?;
        machine.set_up(
            &a.run(&format!("duet site invite {name} --grant stock --grant carts:{name}/ --address {addresses}"))?,
        )?;
        shops.push(Shop { machine, name, sales: Vec::new(), next: 0 });
    }
    for (shop, router) in shops.iter().zip(4..) {
        shop.machine.await_output(
            &format!("duet get stock cake --local; duet scan carts --prefix {}/", shop.name),
            &cakes.to_string(),
        )?;
        let address = shop.machine.await_link(true)?["centre"]["connected_to"].to_string();
        ensure!(address.contains("wss:") == (router == 8), "{} has dialled {address}", shop.name);
    }
    shops.iter_mut().try_for_each(Shop::sell)?;

    // Four links drop without a warning. One shop then restarts with a wrong clock, and another one is saved.
    [4, 5, 6, 8].into_iter().try_for_each(|router| link.unplug(router))?;
    shops.iter_mut().try_for_each(Shop::sell)?;
    shops[0].machine.kill();
    shops[0].machine.set_clock(-9000 * DAY_S)?;
    shops[1].machine.kill();
    shops[1].machine.run("cp -a node/data saved")?;
    let saved = shops[1].sales.len();
    for shop in &mut shops[..2] {
        shop.machine.start()?;
        shop.machine.await_link(false)?;
    }

    // The office switches a mode, and stays healthy without its shops.
    a.run("duet ns switch carts --to strong --yes")?;
    a.await_redundancy(3)?;
    shops.iter_mut().try_for_each(Shop::sell)?;

    // The links return while the office has lost a node. Then the saved shop goes back.
    c.kill();
    link.heal()?;
    let waiting = "for name in stock carts; do duet deferred $name || true; done | awk '/waiting$/'";
    shops[1].machine.await_output(waiting, "")?;
    shops[1].machine.kill();
    shops[1].machine.run("rm -r node/data; mv saved node/data")?;
    shops[1].machine.start()?;
    shops[1].machine.await_link(true)?;
    ensure!(shops[1].sales.len() > saved);
    shops.iter_mut().try_for_each(Shop::sell)?;

    until("all writes have arrived", || {
        Ok(a.sites()?.values().all(|site| site["state"] == "connected" && site["waiting"] == 0))
    })?;
    for shop in &shops {
        let lines = String::from_iter(shop.sales.iter().map(|sale| format!("{}/{sale}\t1\n", shop.name)));
        let mut lines = Vec::from_iter(lines.lines());
        lines.sort_unstable();
        for machine in [&a, &shop.machine] {
            machine.await_output(
                &format!("duet scan carts --prefix {}/ --local | cut -f 1,2", shop.name),
                &lines.join("\n"),
            )?;
        }
        shop.machine.await_output(waiting, "")?;
    }

    // Each sale is in the books once, and all cakes are sold.
    let stock = a.run("duet scan stock | cut -f 1,2")?;
    let books = BTreeMap::from_iter(stock.lines().filter_map(|line| line.split_once('\t')));
    for (shop, sale) in shops.iter().flat_map(|shop| shop.sales.iter().map(move |sale| (shop, sale))) {
        let found = Vec::from_iter(
            ["sold", "oversold"].iter().filter_map(|folder| books.get(&*format!("{folder}/{}/{sale}", shop.name))),
        );
        ensure!(found == [&"1"], "sale {sale} of {} is in the books as {found:?}", shop.name);
    }
    let sold = books.keys().filter(|key| key.starts_with("sold/")).count() as u64;
    ensure!(books["cake"].parse::<u64>()? + sold == cakes && sold > cakes / 2, "{stock}");
    shops.iter().try_for_each(|shop| shop.machine.await_output("duet scan stock --local | cut -f 1,2", &stock))
}
