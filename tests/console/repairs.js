// repairs.js mouse|keyboard: TTLs, earlier values, deleted keys, searches, and all that a user can reach.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const { duet, look, openConsole, run, withInput } = require("./harness.js");

const record = (key) => JSON.parse(duet(`export shop - --prefix ${key}`));
const hoursLeft = (key) => Math.round((record(key).expires_ms - Date.now()) / 3_600_000);

async function setTtls(page, user) {
  await user.press("New key");
  await user.type(/^Key/, "login");
  await user.type("Value", "ada");
  await user.type(/^TTL/, "soon");
  await user.press("Save");
  await user.sees("A TTL must be a time");
  await user.type(/^TTL/, "2h");
  await user.press("Save");
  await user.sees("Expiresin 2 h");
  for (const [ttl, hours] of [[" ", NaN], ["5h", 5]]) {
    await user.press("TTL");
    await user.type(/^TTL/, ttl);
    await user.finish("Save");
    assert.equal(hoursLeft("login"), hours);
  }

  // The key ends during an edit, and gets its TTL again.
  await user.sees("Expiresin 5 h");
  await user.press("Edit");
  duet("del shop login");
  await user.press("I have seen it; continue");
  await user.press("Save");
  await user.sees("Expiresin 5 h");
  assert.equal(hoursLeft("login"), 5);
}

async function keepTheTtlOfASet(page, user) {
  for (const command of ["set add shop tags red", "expire shop tags 3h"]) duet(command);
  await user.follow("tags set");
  await user.sees("Expiresin 3 h");
  await user.press("TTL");
  await user.finish("Save");
  assert.equal(hoursLeft("tags"), 3);
}

async function putValuesBack(page, user) {
  await user.follow("price");
  await user.press("Show its history");
  await user.sees("With this value, the key was created.");
  await page.getByText("Put back").click();
  await user.sees(/Earlier.*right.*Now.*wrong/s, "dialog");
  await look(page, "put-back");
  duet("put shop price worse");
  await user.sees("Nowworse", "dialog");
  await user.press("I have seen it");
  await user.finish("Put it back");
  assert.equal(record("price").value, "right");

  // The second click of a double click confirms nothing.
  await user.sees("right", ".entry > pre");
  await user.press("Delete");
  await page.getByText("Delete the key").dispatchEvent("click", { detail: 2 });
  await user.sees("Delete this key?");
  assert.equal(record("price").value, "right");
  await user.press("Delete the key");

  await user.press("Deleted keys");
  await user.follow("price deleted");
  await user.press("Show its last value");
  await page.getByText("Put back").click();
  await user.finish("Put it back");
  assert.equal(record("price").value, "right");
}

async function putStatesBack(page, user) {
  for (const command of ["add shop visits 5", "map set shop cart tea 1", "map set shop cart milk 2"]) duet(command);
  duet("put shop moment now");
  const { revision } = JSON.parse(duet("get shop moment --details --json"));
  for (const command of ["put shop visits 999 --counter", "map set shop cart tea 7", "map set shop cart cake 3", "set add shop tags blue"]) duet(command);

  await user.follow("Keys");
  for (const [key, type, shown] of [["visits", "counter", /Earlier5Now999/], ["cart", "map", /cakeEarlierNo valueNow3teaEarlier1Now7/], ["tags", "set", /EarlierNo valueNowblue/]]) {
    await user.follow(`${key} ${type}`);
    await user.press("An earlier state");
    await user.type(/^Moment/, String(revision));
    await user.press("Compare");
    await user.sees(shown, "dialog");
    if (type === "map") await look(page, "earlier-state");
    await user.finish("Put it back");
  }
  assert.deepEqual(["get shop visits", "get shop cart", "set list shop tags"].map((command) => duet(command)), ["5\n", "milk\t2\ntea\t1\n", "red\n"]);
}

async function search(page, user) {
  await user.type("Filter keys", "orders/42");
  await user.follow("north/orders/42");
  await user.press("Delete");
  await user.press("Delete the key");
  await page.locator("[aria-label='Other matches']").waitFor({ state: "detached" });
}

async function seeWhatAUserReaches(page, user) {
  withInput("one\n", "user add ada --password");
  withInput("two\n", "user add ada --password --in shop");
  for (const command of ["role add clerks", "user give ada clerks", "grant sh* --role clerks --read", "grant shop --to ada --write"]) duet(command);
  await user.follow("Permissions");
  await user.type("Filter by name", "ada");
  await user.sees(/clerks role.*shop\/ada user/s, "[aria-label=Grants]");
  await user.press("Access of ada");
  await user.sees(/sh\* shopreadall keysthe role clerks$/, "dialog tbody");
  await look(page, "access");
  await user.press("Close");

  await user.press("New grant");
  await user.type("Name of the user", "ada");
  await user.type(/^Namespaces/, "shop");
  await user.press("Grant");
  await user.sees("type shop/ada", "dialog");
  await user.type("Name of the user", "shop/ada");
  await user.finish("Grant");
  await user.sees("Granted to shop/ada.", "#said");

  // The focus stays near a row that has gone, and Back finds the filter.
  await user.press("Revoke sh* from clerks");
  await user.finish("Revoke the grant");
  await user.misses("sh*", "[aria-label=Grants]");
  assert.ok(await page.evaluate(() => document.activeElement.closest("[aria-label=Grants]") !== null));
  await user.follow("Nodes");
  await user.sees("Free disk");
  await page.goBack();
  assert.equal(await page.getByLabel("Filter by name").inputValue(), "ada");
}

run(async (openTab) => {
  for (const command of ["upgrade --raise", "ns create shop --history 1h", "put shop price right", "put shop price wrong", "put shop north/orders/42 tea"]) duet(command);
  const page = await openConsole(openTab);
  const user = person(page, process.argv[2]);
  await user.sees("Healthy", ".first");
  assert.ok(duet("status --brief").includes(await page.innerText(".first .state")));
  await user.follow("shop");
  await user.follow("Keys");
  for (const task of [setTtls, keepTheTtlOfASet, putValuesBack, putStatesBack, search, seeWhatAUserReaches]) await task(page, user);
});
