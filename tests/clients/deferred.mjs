// Defers writes through node 1. Each line of the input says that the next act can begin.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Client, Deferred } from "../../client/javascript/src/index.js";

const lines = createInterface(process.stdin)[Symbol.asyncIterator]();
const act = async (name) => assert.equal((await lines.next()).value, name);
const answered = [];
let losesTicket = false;

async function lossyFetch(url, options) {
  const response = await fetch(url, options);
  answered.push(new URL(url));
  if (!losesTicket || response.status !== 202) return response;
  losesTicket = false;
  throw new Error("the answer is lost");
}

const client = new Client(process.env.DUET_URLS, { timeout: 30_000, fetch: lossyFetch });
const stock = client.namespace("stock");
const sell = (amount) => stock.runOrDefer([{ add: { key: "tea", amount: -amount } }], { conditions: [{ at_least: { key: "tea", number: amount } }] });

// With a quorum, the call is an ordinary transaction.
await act("connected");
await client.setDeferred("stock", true);
assert.equal((await sell(2)).held, true);
assert.equal((await sell(9)).held, false);
await assert.rejects(stock.runOrDefer([{ delete_prefix: { prefix: "t" } }]), { code: "unsupported" });
console.log("ok");

// Without a quorum, the write is deferred. If the ticket is lost, the same node repeats it.
await act("cut off");
losesTicket = true;
const sale = await sell(4);
assert(sale instanceof Deferred);
const [first, second] = answered.slice(-2);
assert.equal(second.port, first.port);
assert.equal(second.searchParams.get("defer"), "repeated");
const note = await stock.runOrDefer([{ put: { key: "note", value: "mine" } }]);
const visit = await stock.runOrDefer([{ add: { key: "visits", amount: 1 } }]);
await assert.rejects(sell(5), { code: "compare_failed" });
assert.equal(await stock.counter("tea", { deferred: true }), 4n);
assert.equal(await stock.counter("tea", { local: true }), 8n);
assert.equal((await stock.get("note", { deferred: true })).text, "mine");
const { writes, silent } = await stock.deferredWrites();
assert.deepEqual(writes.map(({ ticket }) => ticket), [sale.ticket, note.ticket, visit.ticket]);
assert.deepEqual(writes[0].steps, [{ add: { key: "tea", amount: -4 } }]);
assert.deepEqual(silent, [2, 3]);
console.log("ok");

// The other nodes have left three of tea, and have written the note.
await act("returned");
assert.equal(await stock.deferredWrite(visit.ticket), null);
assert.equal(await stock.counter("visits"), 1n);
assert.deepEqual((await stock.deferredWrites({ refused: true })).writes.map(({ reason }) => reason), ["condition", "changed"]);
await assert.rejects(stock.runAgain(sale.ticket), { code: "compare_failed" });
await stock.dismissDeferred(sale.ticket);
await assert.rejects(stock.runAgain(note.ticket, { conditions: [{ absent: { key: "note" } }] }), { code: "compare_failed" });
await stock.runAgain(note.ticket, { conditions: [{ version: { key: "note", is: (await stock.get("note")).version } }] });
assert.equal((await stock.get("note")).text, "mine");
assert.deepEqual((await stock.deferredWrites()).writes, []);
assert.equal((await sell(3)).held, true);
console.log("ok");
