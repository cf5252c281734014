// deferred.js mouse|keyboard: node 1 defers two writes, both are refused, and the user settles them.

const assert = require("node:assert/strict");
const { person } = require("./hands.js");
const { control, duet, look, openConsole, run } = require("./harness.js");

run(async (openTab) => {
  for (const command of ["upgrade --raise", "ns create stock", "ns set-deferred stock on"]) duet(command);
  const page = await openConsole(openTab);
  const user = person(page, process.argv[2]);
  await user.sees("Healthy", ".first");

  // Node 1 is alone, and defers two writes.
  for (const node of [2, 3]) await control("kill", node);
  await user.sees("Node 1 is cut off since");
  await user.sees("No quorum");
  for (const key of ["note", "label"]) duet(`put stock ${key} mine --defer`);
  await user.sees("2 writes wait.");
  await look(page, "cut-off");
  await user.follow("See the deferred writes of stock");
  await user.sees(/No answer from nodes 2 and 3.*Waits for a quorum.*put note, value mine/s);

  // The other nodes write the same keys before node 1 returns.
  await control("kill", 1);
  await control("start", 2);
  await control("revive", 3);
  for (const key of ["note", "label"]) duet(`put stock ${key} theirs`);
  await control("revive", 1);
  await user.sees(/2 writes were refused.*another client has changed the value.*another client has changed the value/s);
  await look(page, "deferred");

  await user.press("Run again");
  await user.sees(/Refusedmine.*Nowtheirs/s, "dialog");
  await look(page, "run-again");

  // Another client writes while the request is under way.
  const overtake = (route) => (duet("put stock note latest"), route.fallback());
  await page.route(/\/deferred\/\d/, overtake, { times: 1 });
  await user.press("Run it on the present values");
  await user.sees(/Nowlatest.*value has just changed/s, "dialog");
  await look(page, "overtaken");

  // A value that has appeared in the open dialog needs a look first.
  assert.equal(await page.getByText("Run it on the present values").getAttribute("aria-disabled"), "true");
  await user.press("I have seen it");
  await user.finish("Run it on the present values");
  await user.misses("put note");
  await user.press("Dismiss");
  await user.finish("Dismiss it for good");
  await user.sees("No write waits, and none is refused.");
  assert.equal(duet("get stock note"), "mine\n");
  assert.equal(duet("get stock label"), "theirs\n");
});
