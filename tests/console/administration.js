// administration.js mouse|keyboard: namespaces, quotas, permissions, the audit log, zones and charts. Node 3 is in the zone lyon.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const { background, control, duet, look, openConsole, run } = require("./harness.js");

/** Asks the HTTP API, in the name of the page's user. */
const request = (page, ...parts) => page.evaluate(async (parts) => (await import("./api.js")).duet.request(...parts), parts);

async function createNamespaces(page, user) {
  await user.press("New namespace");
  await user.type(/^Name/, "orders");
  await user.type(/^History/, "soon");
  await user.press("Create");
  await user.sees("The history must be a time", "dialog");
  await look(page, "new-namespace");
  await user.type(/^History/, "24h");
  // The page keeps a state without the new namespace.
  const old = await (await page.waitForResponse("**/api/state")).json();
  await page.route("**/api/state", (route) => route.fulfill({ json: old }));
  await user.finish("Create");
  await user.sees("orders", "h1");
  assert.doesNotMatch(await page.innerText("main"), /no such namespace/);
  await page.unroute("**/api/state");
  await user.sees(/^ordersstrong.*History1 d/);
  await user.follow("Namespaces");
  await user.press("New namespace");
  await user.type(/^Name/, "carts");
  await user.choose("Mode", "eventual");
  await user.type(/^Replicas/, "2");
  await user.type(/^Copies/, "2");
  await user.finish("Create");
  const { mode, members, copies } = await request(page, "GET", "/v1/ns/carts");
  assert.deepEqual([mode, members.length, copies], ["eventual", 2, 2]);
  await user.sees("carts", "h1");
}

async function setQuotasAndSort(page, user) {
  duet("ns quota orders --disk 123456789");
  duet("put orders large", "x".repeat(2043));
  duet("put carts small", "x".repeat(900));
  await user.follow("Quotas");
  await user.press("Edit the quotas of orders");
  await user.type(/^Size/, "much");
  await user.press("Save");
  await user.sees("Size must be an amount", "dialog");
  await look(page, "quota");
  await user.type(/^Size/, "1.5 MiB");
  await user.finish("Save");
  await user.sees(/905 Bno limit.*2 KiB of 1.5 MiB/);
  assert.deepEqual((await request(page, "GET", "/v1/ns/orders/quota")).quota, { bytes: 3 << 19, keys: null, disk: 123456789, requests: null, watches: null });
  for (const [order, first] of [["descending", /^orders/], ["ascending", /^carts/]]) {
    await user.press("Size");
    await user.sees("Size", `[aria-sort=${order}]`);
    await user.sees(first, "tbody");
  }
  await look(page, "quotas");
  background("bench orders --yes --workload mixed --keys 20 --rate 40 --duration 10m");
}

async function managePermissions(page, user) {
  await user.follow("Permissions");
  await user.press("New user");
  await user.type(/^Name/, "ada");
  await user.type(/^Password/, "first");
  await user.finish("Add the user");
  await user.press("New user");
  await user.type(/^Name/, "ada\n");
  await user.sees("The user ada exists already.", "dialog");
  await page.keyboard.press("Escape");
  await user.press("Password of ada");
  await user.type(/^Password/, "second");
  await user.finish("Save");
  await user.press("New role");
  await user.type(/^Name/, "editors");
  await user.finish("Add the role");
  await user.sees("editors");
  await user.press("Roles of ada");
  await user.tick("editors");
  await user.finish("Save");
  await user.press("New grant");
  await user.choose("To", "a role");
  await user.type("Name of the role", "editors");
  await user.type(/^Namespaces/, "ord*");
  await user.type("Key prefix", "<b>/");
  await user.tick("Write");
  await look(page, "grant");
  await user.finish("Grant");
  assert.match(duet("user show ada"), /ord\*.*read write.*<b>\//);
  duet("grant carts --to app --admin");
  await user.sees(/prefix <b>\/.*app user/);
  await look(page, "permissions");
  await user.press("Revoke ord* from editors");
  await user.finish("Revoke the grant");
  assert.doesNotMatch(duet("user show ada"), /ord\*/);
  for (const [name, result] of [["ada", /^Granted to ada\.$/], ["typo", "No user typo was listed before"]]) {
    await user.press("New grant");
    await user.type("Name of the user", name);
    await user.type(/^Namespaces/, "orders");
    await user.finish("Grant");
    await user.sees(result, "#said");
  }
  await user.sees("ada (the cluster user's permissions in orders)");
  for (const [kind, name] of [["role", "editors"], ["user", "ada"]]) {
    await user.press(`Delete the ${kind} ${name}`);
    await user.type("To confirm", name);
    await user.finish(`Delete the ${kind}`);
    assert.ok(!duet(`${kind} list`).includes(name));
  }
}

async function readTheAudit(page, user) {
  await user.follow("Audit");
  await user.sees("ada", "tbody tr:first-child");
  await look(page, "audit");
  const roles = Array.from({ length: 60 }, (_, at) => `shift-${at}-crew`);
  for (const role of roles) await request(page, "PUT", `/v1/roles/${role}`);
  await user.type("Filter by user", "SHIFT role");
  await user.sees("shift-59-crew");
  await user.press("Show older entries");
  await user.sees("shift-0-crew");
  assert.deepEqual((await page.locator("tbody tr").allTextContents()).map((row) => row.match(/shift-\d+-crew/)?.[0]), roles.reverse());
  await user.tick("Only refusals");
  await user.sees("No entry matches.");
}

async function followTheLoad(page, user) {
  await user.follow("Namespaces");
  await user.sees(/Reads [1-9].*Writes [1-9]/, ".chart");
  await page.reload();
  await user.sees("knows no earlier load");
  assert.match(await page.locator(".chart > svg").first().getAttribute("aria-label"), /up to [1-9].* per second/);
  await user.follow("carts");
  await user.sees(/Reads 0Writes 0$/, ".chart");
  await user.follow("Nodes");
  await user.sees(/Zone lyon1 of 1 node upNode 3.*Zone paris2 of 2 nodes upNode 1.*Node 2/);
  await look(page, "zones");
  await user.follow("Node 3");
  await control("kill", 3);
  await user.sees("Node 3 is down");
  await control("revive", 3);
  // The line ends before the restart, and another one begins after it.
  await page.locator(".curve.strong").nth(1).waitFor({ state: "attached" });
  await look(page, "node");
}

run(async (openTab) => {
  duet("upgrade --raise");
  const page = await openConsole(openTab);
  const user = person(page, process.argv[2]);
  for (const task of [createNamespaces, setQuotasAndSort, managePermissions, readTheAudit, followTheLoad]) await task(page, user);
});
