// team.js ORIGIN: the console of `duetd`, for a user who only reads one namespace, and then administers another.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const { background, duet, look, run, withInput } = require("./harness.js");

const origin = process.argv[2];
const ONLY_ADMIN = "Only the role admin may";

function fill() {
  for (const command of ["upgrade --raise", "ns create shop", "ns create payroll --nodes 2,3"]) duet(command);
  withInput("secret\n", "user add ada --password");
  for (const command of ["grant shop --to ada --read", "grant --closed --yes", "set add shop web/tags red"]) duet(command);
  background("bench payroll --yes --workload mixed --keys 20 --rate 60 --duration 10m");
}

async function isRefused(user, button, reason) {
  await user.press(button);
  await user.sees(reason, "dialog [role=alert]");
  await user.press("Cancel");
}

async function changeNothing(page, user) {
  await user.press("New namespace");
  await user.type(/^Name/, "mine");
  await isRefused(user, "Create", ONLY_ADMIN);
  await user.follow("Audit");
  await user.sees(ONLY_ADMIN);
  await user.follow("Permissions");
  await user.sees(/shopreadall keys.*you need the permission admin/);
  await look(page, "own-permissions");
  await user.follow("Quotas");
  await user.press("Edit the quotas of shop");
  await user.misses("payroll");
  await isRefused(user, "Save", ONLY_ADMIN);
  for (const link of ["shop", "Keys", "web/ folder", "tags set"]) await user.follow(link);
  await user.press("Remove red");
  await isRefused(user, "Remove", "lacks the permission to write");
  await user.press("Delete folder");
  await user.type("To confirm", "web/");
  await isRefused(user, "Delete the folder", "lacks the permission to write");
  await user.press("Upload keys");
  await user.upload('{"key":"web/a","value":""}');
  await user.type("To confirm", "shop");
  await isRefused(user, "Upload", "lacks the permission to write");
}

async function seeOnlyTheOwnLoad(page, user) {
  const load = (subject) => page.evaluate(async (subject) => (await (await import("./api.js")).call("load", subject)).points, subject);
  const isBusy = async (subject) => (await load(subject)).some(({ writes }) => writes >= 1);
  await user.follow("Namespaces");
  duet("grant payroll --to ada --read");
  await user.sees(/Writes [1-9]/, ".chart");
  assert.ok(await isBusy({ namespace: "payroll" }));
  duet("revoke payroll --from ada --read");
  await user.sees("1 namespace", ".first");
  await user.sees(/Writes 0/, ".chart");
  for (const subject of [{}, { node: 2 }, { node: 3 }, { namespace: "payroll" }]) assert.ok(!(await isBusy(subject)), JSON.stringify(subject));
}

async function manageTheOwnUsers(page, user) {
  duet("grant payroll --to ada --admin");
  await user.sees("2 namespaces", ".first");
  await user.follow("Permissions");
  await user.press("New user");
  await user.type(/^Name/, "clerk");
  await user.choose("Belongs to", "payroll");
  await user.finish("Add the user");
  await user.sees("clerkpayroll");
  await user.press("New grant");
  await user.type("Name of the user", "clerk");
  await user.type(/^Namespaces/, "shop");
  await isRefused(user, "Grant", "lacks the permission");
}

run(async (openTab) => {
  fill();
  const page = await openTab(origin);
  const user = person(page, "mouse");
  await page.goto(origin);
  await user.type("User", "ada");
  await user.type("Password", "secret\n");
  for (const task of [changeNothing, seeOnlyTheOwnLoad, manageTheOwnUsers]) await task(page, user);
});
