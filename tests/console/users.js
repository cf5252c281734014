// users.js ORIGIN: the console of `duetd`, over TLS, for a user with permissions for one prefix.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const { duet, look, run, withInput } = require("./harness.js");

const origin = process.argv[2];

function fill() {
  // The node with the console is no member, so it must pass each request on in the user's name.
  for (const command of ["upgrade --raise", "ns create shop --nodes 2,3", "ns create payroll --nodes 2,3"]) duet(command);
  for (const key of ["shop web/title", "shop web/drafts/1", "shop secret/token", "payroll total"]) duet(`put ${key} first`);
  withInput("right one\n", "user add editor --password");
  for (const rights of ["--prefix web/ --read", "--prefix web/drafts/ --write"]) duet(`grant shop --to editor ${rights}`);
  duet("grant --closed --yes");
}

/** Makes a call that the page would not make. Returns its status and its text. */
function call(page, name, argument, type = "application/json") {
  return page.evaluate(
    async ([name, argument, type]) => {
      const headers = { "content-type": type, authorization: `Bearer ${sessionStorage.token}` };
      const answer = await fetch(`api/${name}`, { method: "POST", headers, body: JSON.stringify(argument) });
      return `${answer.status} ${await answer.text()}`;
    },
    [name, argument, type],
  );
}

run(async (openTab) => {
  fill();
  const page = await openTab(origin);
  const user = person(page, "keyboard");
  const policy = (await page.goto(origin)).headers()["content-security-policy"];
  assert.match(policy, /^default-src 'none'; script-src 'self'/);
  assert.match(await call(page, "state", {}), /^401 /);
  await user.type("User", "editor");
  await user.type("Password", "wrong one");
  await user.press("Log in");
  await user.sees("The user or the password is wrong.");
  await look(page, "login");
  await user.type("Password", "right one");
  await user.press("Log in");
  await user.sees("Healthy. 1 namespace on 3 nodes.", ".first");

  await user.follow("shop");
  await user.follow("Keys");
  await user.sees(/^drafts\/foldertitle$/, ".keys");
  assert.equal(await page.inputValue("#prefix"), "web/");
  await user.follow("title");
  await user.press("Edit");
  await user.type("Value", "second");
  await user.press("Save");
  await user.sees(/lacks the permission to write the key "web\/title"/);
  await look(page, "refused");
  await user.follow("drafts/ folder");
  await user.follow("1");
  await user.press("Edit");
  await user.type("Value", "second");
  await user.press("Save");
  await user.sees("Saved.", "#said");
  assert.deepEqual([duet("get shop web/title"), duet("get shop web/drafts/1")], ["first\n", "second\n"]);

  assert.doesNotMatch(await call(page, "state", { namespace: "payroll" }), /payroll/);
  assert.doesNotMatch(await call(page, "keys", { namespace: "shop", prefix: "" }), /secret/);
  const codes = await page.evaluate(async () => {
    const { duet } = await import("./api.js");
    const requests = [duet.namespace("shop").get("secret/token"), duet.namespace("payroll").get("total"), duet.switch("shop", "eventual")];
    return (await Promise.allSettled(requests)).map(({ reason }) => reason?.code);
  });
  for (const code of codes) assert.match(code, /^(permission_denied|unauthorized)$/);
  assert.match(await call(page, "state", {}, "text/plain"), /^400 /);
  assert.match(await call(page, "keys", { namespace: 7 }), /^400 /);
  assert.match(duet("audit --user editor"), /lacks the permission to write the key "web\/title"/);

  withInput("another one\n", "user password editor");
  await user.sees("Log in", "h1");
});
