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
  await user.finish("Run it on the present values");
  await user.misses("put note");
  await user.press("Dismiss");
  await user.finish("Dismiss it for good");
  await user.sees("No write waits, and none is refused.");
  assert.equal(duet("get stock note"), "mine\n");
  assert.equal(duet("get stock label"), "theirs\n");
});
