// answers.js web|cut-off|site|ORIGIN: everyday jobs while the server's answers are late, fail or are lost. ORIGIN is that of `duetd`.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { person } = require("./hands.js");
const { control, duet, look, openConsole, run, withInput } = require("./harness.js");

const place = process.argv[2];
const isAdmin = !place.startsWith("https:");

/** Each takes a request, and whether it is the first, third, … one for its path. */
const NETWORKS = {
  slow: (route) => delay(route, 300),
  slower: (route) => delay(route, 2000),
  failing: (route, isOdd) => (isOdd ? route.abort() : route.continue()),
  losing: async (route, isOdd) => (isOdd ? (await route.fetch(), route.abort()) : route.continue()),
};

async function delay(route, ms) {
  const response = await route.fetch();
  await sleep(ms);
  await route.fulfill({ response });
}

async function useNetwork(page, name) {
  await page.unrouteAll({ behavior: "ignoreErrors" });
  const counts = new Map();
  await page.route(/\/(api|v1)\//, async (route) => {
    const request = route.request();
    const path = `${request.method()} ${request.url()} ${request.postData()}`;
    counts.set(path, (counts.get(path) ?? 0) + 1);
    await NETWORKS[name](route, counts.get(path) % 2 === 1).catch(() => {});
  });
}

const open = (page, path, parameters) => page.evaluate((hash) => (location.hash = hash), `#/${path}?${new URLSearchParams(parameters)}`);
const stored = (name, key) => duet(`get ${name} ${key}`).trim();

async function edit(page, user, name, text) {
  await open(page, "keys", { name, key: "note" });
  await user.press("Edit");
  await user.type("Value", text);
  await user.press("Save");
  await user.sees(text, "pre");
  await user.misses("meanwhile");
  assert.equal(stored(name, "note"), text);
}

async function addOnce(page, user, name) {
  const before = Number(stored(name, "visits"));
  await open(page, "keys", { name, key: "visits" });
  await user.press("Add");
  await user.finish("Save");
  await user.sees(String(before + 1), ".large");
  assert.equal(stored(name, "visits"), String(before + 1));
}

/** No moment may show an empty result for a key that exists. */
async function search(page, user, name) {
  await open(page, "keys", { name, prefix: "nothing" });
  await user.sees("No key begins with this.");
  await user.type("Filter keys", "not");
  assert.doesNotMatch(await page.innerText("main"), /No key begins/);
  await user.sees("note", ".keys");
}

async function switchMode(page, user, to) {
  await open(page, "switch", { name: "switched" });
  await user.press(`Switch to ${to}`);
  await user.sees(`switched is ${to}, in epoch`);
  assert.doesNotMatch(await page.innerText("main"), /Abort|does not answer\.\s*Plan another/);
  assert.equal(JSON.parse(duet("ns show switched --json")).mode, to);
}

async function logIn(openTab) {
  withInput("right one\n", "user add editor --password");
  for (const command of ["grant * --to editor --read --write", "grant --closed --yes"]) duet(command);
  const page = await openTab(place);
  await page.goto(place);
  await useNetwork(page, "slow");
  const user = person(page, "mouse");
  await user.type("User", "editor");
  await user.type("Password", "right one\n");
  await user.sees("Healthy", ".first");
  return page;
}

run(async (openTab) => {
  if (place !== "site") {
    for (const command of ["upgrade --raise", "ns create stock", "ns create switched", "ns create carts --mode eventual"]) duet(command);
    for (const name of ["stock", "carts"]) for (const command of [`put ${name} note first`, `add ${name} visits 100`]) duet(command);
  }
  const page = isAdmin ? await openConsole(openTab) : await logIn(openTab);
  const user = person(page, "mouse");

  const isAlone = ["cut-off", "site"].includes(place);
  if (place === "cut-off") for (const node of [2, 3]) await control("kill", node);
  if (isAlone) {
    // The strong namespace shows its copy, and says that nothing was saved.
    await open(page, "keys", { name: "stock", key: "note" });
    await user.sees(/may be old.*first/s, ".entry");
    await look(page, `copy-${place}`);
    await user.press("Edit");
    await user.press("Save");
    await user.sees(/no quorum/i, ".editor [role=alert]");
    await user.press("Cancel");
  }

  for (const [at, network] of Object.keys(NETWORKS).entries()) {
    if (network === "slower" && place !== "web") continue;
    await useNetwork(page, network);
    for (const name of isAlone ? ["carts"] : network === "slower" ? ["stock"] : ["stock", "carts"]) {
      await edit(page, user, name, network);
      await addOnce(page, user, name);
    }
    await search(page, user, "carts");
    if (place === "web") await switchMode(page, user, at % 2 ? "strong" : "eventual");
  }
});
