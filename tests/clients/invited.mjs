// Uses the variables of an invitation that grants `shop.*`.

import assert from "node:assert/strict";

import { Client } from "../../client/javascript/src/index.js";

const duet = Client.fromEnv();
const tea = duet.namespace("shop.tea");
assert.equal((await duet.request("GET", "/v1/whoami")).user, "till");
await assert.rejects(duet.namespace("payroll").get("ada"), /duet grant payroll --to till --read/);

const changes = await tea.watch({ key: "javascript" });
await tea.put("javascript", "grün");
for await (const event of changes) {
  if (!event.entry) continue;
  assert.equal(event.entry.text, "grün");
  break;
}

await tea.delete("javascript");
assert.equal(await tea.get("javascript"), null);
