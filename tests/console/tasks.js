// tasks.js mouse|keyboard: does each task of the console through `duet web`, while nodes die and switches run.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const harness = require("./harness.js");

const { background, control, duet, firstLine } = harness;
const device = process.argv[2];
const FIRST = ".first";
const MARKUP = "<img src=x onerror=alert(1)>";
/** The id does not fit a number of JavaScript. */
const CONFIG = '{"id":9007199254740993,"currency":"EUR","regions":["north","south"],"limits":{"items":50,"gift":true}}';

// The pages look the same for both devices.
const look = device === "mouse" ? harness.look : () => {};

function fill() {
  for (const command of ["upgrade --raise", "ns create orders --history 1h", "ns create carts --mode eventual", "ns create logs"]) duet(command);
  duet("put orders config/shop", CONFIG);
  for (const key of ["order/1", "order/2", "order/21", "region/order-desk"]) duet(`put orders ${key}`, "two coffees");
  duet("put orders", MARKUP, `</pre>${MARKUP}`);
  for (const command of ["put logs line/1 started", "add carts visits 5", "set add carts cart/7 tea milk"]) duet(command);
}

async function enter(page, user, link) {
  await page.goto(link.split("#")[0]);
  await user.sees("This page needs its link");
  await look(page, "entrance");
  await page.goto(link);
  await user.sees("Healthy. 3 namespaces on 3 nodes.", FIRST);
  assert.doesNotMatch(page.url(), /token/);
  const theme = () => page.evaluate(() => getComputedStyle(document.documentElement).colorScheme);
  await user.press("Change between light and dark");
  assert.equal(await theme(), "dark");
  await page.evaluate(() => (localStorage.clear(), delete document.documentElement.dataset.theme));
}

async function survey(page, user) {
  await look(page, "namespaces");
  await user.type("Filter namespaces by name", "car");
  await user.misses("orders", "tbody");
  await user.follow("Nodes");
  await user.sees(/Node 3Up for.*Free disk[\d.]+ [MGT]iBCertificate.* left/);
  await look(page, "nodes");
  await user.follow("Namespaces");
  await user.follow("orders");
  await user.sees(/Watches0.*leader.*History1 h/);
  background("watch orders");
  await user.sees("Watches1");
  await look(page, "namespace");
}

async function helpWithAQuota(page, user) {
  duet("ns quota logs --keys 1");
  await user.sees("Over quota: logs.", FIRST);
  await user.follow("See why, and what helps");
  await user.sees("The quota of keys is 1, and logs uses 1");
  await user.press("Copy duet ns quota logs --keys 2");
  await user.sees("Copied.", "#said");
  duet((await page.evaluate(() => navigator.clipboard.readText())).replace("duet ", ""));
  await user.sees("Healthy", FIRST);
}

async function browse(page, user) {
  await user.follow("carts");
  await user.follow("Keys");
  await user.follow("visits counter");
  await user.sees("5", ".large");
  duet("add carts visits 2");
  await user.sees("7", ".large");
  await user.follow("cart/ folder");
  await user.follow("7 set");
  await user.sees(/milk.*tea/, ".entry");
  await look(page, "set");

  await user.follow("Namespaces");
  await user.follow("orders");
  await user.follow("Keys");
  await user.follow(MARKUP);
  await user.sees(`</pre>${MARKUP}`, "pre");
  assert.equal(await page.locator("main img").count(), 0);
  await user.type("Filter keys", "order/2");
  await user.sees(/^221$/, ".keys");
  await user.type("Filter keys", "desk");
  await user.sees("region/order-desk", "[aria-label='Other matches']");
  await user.type("Filter keys", "config/");
  await user.follow("shop");
  await user.sees('"id": 9007199254740993,', "pre");
}

async function edit(page, user) {
  const stored = () => duet("get orders config/shop").trim();
  await user.press("Edit");
  await user.type("Value", '{"currency":"CHF"}');
  await user.follow("Nodes");
  await user.sees("Free disk");
  await page.goBack();
  assert.equal(await page.inputValue("#text"), '{"currency":"CHF"}');
  duet("put orders config/shop", '{"currency":"NOK"}');
  await user.sees("Somebody has changed this key");
  await user.press("Save");
  await page.locator(".editor .notice.bad").waitFor();
  assert.equal(stored(), '{"currency":"NOK"}');
  await look(page, "conflict");
  await user.press("I have seen it; continue");
  await user.press("Save");
  await user.sees("Saved.", "#said");
  assert.equal(stored(), '{"currency":"CHF"}');
  await user.sees("CHF", "pre");
  await user.press("Show its history");
  await user.sees(/NOK.*EUR.*With this value, the key was created/s, ".entry");
  await look(page, "past");

  await user.press("New key");
  await user.type(/^Key/, "config/grüße\\new");
  await user.type("Value", "two\nlines");
  await user.press("Save");
  await user.sees("config/grüße", "#entry");
  assert.equal(duet("get orders config/grüße\\new"), "two\nlines\n");
  await user.press("Delete");
  await user.press("Delete the key");
  await user.misses("grüße");
  assert.throws(() => duet("get orders config/grüße\\new"));
}

async function putALoserBack(page, user, link) {
  const before = page.url();
  await page.goto(`${link.split("#")[0]}#/namespace?name=carts`);
  await user.follow("Conflicts");
  await user.sees("No conflicts are listed.");
  await control("contest", "cart/9");
  await user.sees(/cart\/9.*Lost.*node 1.*lost.*Won.*node 2.*won/s);
  const unchanged = () => page.waitForResponse((answer) => answer.url().includes("/conflicts") && answer.status() === 304);
  await unchanged();
  await control("contest", "cart/8");
  await user.sees("2 conflicts.");
  await unchanged();
  await user.press("Dismiss");
  await user.finish("Dismiss it for good");
  await user.sees("1 conflict.");
  await look(page, "conflicts");
  await user.press("Put the lost write back");
  await user.sees(/Lost.*lost.*Nowwon/s, "dialog");
  await user.finish("Put it back");
  await user.sees("No conflicts are listed.");
  assert.equal(duet("get carts cart/9 --freshness quorum"), "lost\n");
  await page.goto(before);
  await user.sees("orders", "h1");
}

async function switchWhileNodesDie(page, user) {
  const mode = () => JSON.parse(duet("-o json ns list")).namespaces.find(({ name }) => name === "orders").mode;
  const load = background("bench orders --yes --workload mixed --keys 50 --rate 200 --duration 10m");
  await user.follow("Switch mode");
  await user.sees("Plan: from strong to eventual");
  await look(page, "plan");
  await user.press("Switch to eventual");
  await user.type("To confirm", "orders");
  assert.equal(mode(), "strong");
  await user.press("Switch now");
  await user.sees(/orders is eventual.*Writesup to/);
  assert.equal(mode(), "eventual");
  await look(page, "switched");

  await user.press("Plan another switch");
  await user.sees("Plan: from eventual to strong");
  await control("kill", 3);
  await user.sees(/Replica missing: .*orders/, FIRST);
  await user.press("Switch to strong as soon as possible");
  await user.sees("The switch waits for node 3.");
  await user.sees("Switch waits: orders.", FIRST);
  await look(page, "waiting");
  await user.press("Abort the switch");
  await user.sees("The switch was aborted. orders is eventual");
  assert.equal(mode(), "eventual");

  await user.press("Plan another switch");
  await user.tick("Switch without node 3");
  await user.sees("only on node 3 will be missing");
  await user.misses("No acknowledged write is lost");
  await look(page, "left-out");
  await user.press("Switch to strong");
  await user.sees("unless you cancel it", "dialog");
  await user.press("Cancel");
  assert.equal(mode(), "eventual");
  await user.press("Switch to strong");
  await user.sees("orders is strong");
  await user.sees("without node 3", "[aria-label='Earlier switches']");
  assert.equal(mode(), "strong");
  load.kill();
}

async function loseTheQuorum(page, user) {
  await control("kill", 2);
  await user.sees(/No quorum: .*orders.* Replica missing: carts/, FIRST);
  await user.follow("See why, and what helps");
  await user.sees("The nodes 2 and 3 are down");
  await look(page, "trouble");
  await user.follow("See nodes 2 and 3");
  await user.sees("Node 2 is down");
  await look(page, "dead-nodes");
  for (const node of [2, 3]) await control("revive", node);
  await user.sees("Healthy", FIRST);
}

harness.run(async (openTab) => {
  fill();
  const server = background("web --port 0");
  const link = await firstLine(server.stdout);
  const page = await openTab(new URL(link).origin);
  const user = person(page, device);
  for (const task of [enter, survey, helpWithAQuota, browse, edit, putALoserBack, switchWhileNodesDie, loseTheQuorum]) await task(page, user, link);
  server.kill();
  await user.sees("No news since", FIRST);
  await user.sees("The state is not known");
});
