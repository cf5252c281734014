// The JavaScript package obeys each argument, or refuses it before it sends a request.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client, Entry } from "../../client/javascript/src/index.js";
import { all, mock } from "./mock.mjs";

const CONFLICT = { key: "k", id: "0123456789abcdef" };

/** The arguments of each method, without its options. */
const METHODS = {
  add: ["k", 1],
  addInWindow: ["k", 1000, 1],
  addMember: ["k", "m"],
  batch: [[]],
  conflicts: [],
  count: [],
  countFields: ["k"],
  countMembers: ["k"],
  counter: ["k"],
  deferredWrite: ["1-1"],
  deferredWrites: [],
  delete: ["k"],
  dismiss: [CONFLICT],
  dismissDeferred: ["1-1"],
  elements: [],
  expire: ["k", 1000],
  fate: ["1-1"],
  field: ["k", "f"],
  fields: ["k"],
  get: ["k"],
  getJson: ["k"],
  hasMember: ["k", "m"],
  history: ["k"],
  lease: [1000],
  lock: ["k"],
  lockHolder: ["k"],
  members: ["k"],
  mirror: ["k"],
  put: ["k", "v"],
  putBack: [CONFLICT],
  putJson: ["k", 1],
  removeField: ["k", "f"],
  removeMember: ["k", "m"],
  revision: [],
  runAgain: ["1-1"],
  runOrDefer: [[]],
  scan: [],
  setCounter: ["k", 1],
  setField: ["k", "f", "v"],
  transaction: [[], [], []],
  update: ["k", () => "v"],
  updateJson: ["k", () => 1],
  watch: [],
};

/** Runs a call to its end, also a list. */
async function finish(call) {
  const result = await call();
  return result?.[Symbol.asyncIterator] ? all(result) : result;
}

test("each method refuses wrong arguments and unknown options", async (t) => {
  const node = await mock(t, (request) => request.refuse("invalid_request", "caller"));
  const shop = new Client(node.url).namespace("shop");
  const others = Object.getOwnPropertyNames(Object.getPrototypeOf(shop)).filter((name) => !Object.hasOwn(METHODS, name));
  assert.deepEqual(others.sort(), ["age", "constructor", "followConflicts", "newSession", "refusals", "resume", "session", "tuned"]);

  for (const [name, args] of Object.entries(METHODS)) {
    const refuses = (...given) => assert.rejects(finish(() => shop[name](...given)), TypeError, name);
    for (const options of [{ tll: 5 }, 5000, new Map(), { timeout: "5" }]) await refuses(...args, options);
    for (const wrong of [NaN, new Map(), Promise.resolve("k")]) {
      for (const index of args.keys()) await refuses(...args.with(index, wrong));
    }
  }
  assert.equal(node.requests.length, 0);
});

test("each method obeys its timeout and its signal", async (t) => {
  const silent = await mock(t, () => {});
  const shop = new Client(silent.url, { timeout: Infinity }).namespace("shop");

  const checks = Object.entries(METHODS).map(async ([name, args]) => {
    const call = (options) => finish(() => shop[name](...args, options));
    await assert.rejects(call({ timeout: 100 }), { name: "DuetError" }, name);
    await assert.rejects(call({ signal: AbortSignal.abort() }), { name: "AbortError" }, name);
    await assert.rejects(call({ signal: AbortSignal.timeout(50) }), { name: "TimeoutError" }, name);
  });
  await Promise.all(checks);
});

test("arguments that would change their meaning are refused", async (t) => {
  const node = await mock(t, (request) => request.refuse("invalid_request", "caller"));
  const duet = new Client(node.url);
  const shop = duet.namespace("shop");
  const calls = [
    () => new Client(node.url, { user: "ops", password: "secret", token: "other" }),
    () => new Client(node.url.replace("//", "//ops:secret@")),
    () => duet.namespace(undefined),
    () => duet.createNamespace("shop", { replicas: 3, members: [1] }),
    () => duet.switch("shop", "strong", { wait: "false" }),
    () => duet.request("GET", "/v1/rights?in=shop"),
    () => duet.request("GET", "/v1/rights", undefined, new URLSearchParams("in=shop")),
    () => duet.request("PUT", "/v1/ns/shop/quota", { keys: NaN }),
    () => shop.get("k", { key: "other" }),
    () => shop.get("k", { deferred: true, revision: 1n }),
    () => shop.tuned({ freshness: "quorum" }).get("k", { local: true }),
    () => shop.put("\ud83d", "v"),
    () => shop.put("k", "v", { ttl: "5000" }),
    () => shop.put("k", "v", { lease: Promise.resolve() }),
    () => shop.put("k", "v", { lease: "1f", ttl: 5 }),
    () => shop.put("k", "v", { ifAbsent: "false" }),
    () => shop.put("k", "v", { ifVersion: "" }),
    () => shop.put("k", "v", { ifVersion: null }),
    () => shop.put("k", "v", { ifVersion: "1", ifAbsent: true }),
    () => shop.putJson("k", undefined),
    () => shop.putJson("k", { tags: new Set() }),
    () => shop.add("k", ""),
    () => shop.add("k", 2 ** 53),
    () => shop.scan("order/"),
    () => shop.scan({ prefix: "a", to: "b" }),
    () => shop.scan({ folders: true, from: "b" }),
    () => shop.watch({ key: "a", prefix: "b" }),
    () => shop.batch([{ delete_prefix: { prefix: undefined } }]),
    () => shop.batch([{ put: { key: "k", value: "v", ttl: NaN } }]),
    () => shop.batch([{ get: { key: "k" }, delete: { key: "k" } }]),
    () => shop.transaction([{ holds: undefined }], []),
    () => shop.transaction(undefined, []),
  ];
  for (const call of calls) await assert.rejects(finish(call), TypeError, String(call));
  assert.equal(node.requests.length, 0);
});

test("arguments reach the node as the caller has meant them", async (t) => {
  const node = await mock(t, (request) => request.answer("1"));
  const shop = new Client(node.url).namespace("shop");
  const last = () => node.requests.at(-1);

  await shop.put(42, "v", { lease: "1f" });
  assert.equal(last().query.key, "42");
  assert.equal(last().query.lease, "1f");

  // The caller reuses its buffer.
  const buffer = Buffer.from("old");
  const writing = shop.put(buffer, buffer);
  buffer.write("new");
  await writing;
  assert.deepEqual([last().query.key, last().body], ["old", "old"]);

  await shop.tuned({ copies: 2 }).tuned({ freshness: "quorum" }).put("k", "v");
  assert.equal(last().query.copies, "2");

  // Neither the entry of another key nor an entry without its value can stand for the answer.
  for (const row of [{ key: "other", value: "v" }, { key: "k" }]) {
    await shop.get("k", { known: new Entry({ ...row, version: "1" }) });
    assert.equal(last().headers["if-none-match"], undefined);
  }
});
