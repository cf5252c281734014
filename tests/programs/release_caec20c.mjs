// A program for the JavaScript package of the release caec20c. It must run until the next release replaces it.
//
// DUET_URLS names three nodes. The namespace `past` has a history. In `contested`, the keys a to d each have a conflict.

import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";

import { Client, Deferred, DuetError, Entry, Lease, Lock, Namespace, Watch } from "duet-client";

/** @import { BatchResult, Condition, Conflict, Data, Mode, Options, Step, Tuning, WatchEvent } from "duet-client" */

const URLS = process.env.DUET_URLS ?? "";
const MINUTE = 60_000;
const HOUR = 60 * MINUTE;

/** @type {(code: string, request: Promise<unknown>) => Promise<void>} */
const refused = async (code, request) => {
  await rejects(request, DuetError);
  await rejects(request, { name: "DuetError", code, kind: "caller" });
};

/** @type {<T>(items: AsyncIterable<T>) => Promise<T[]>} */
const all = async (items) => {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
};

/** @type {<T>(items: AsyncIterable<T>) => Promise<T | undefined>} */
const first = async (items) => {
  for await (const item of items) return item;
};

/** @type {(property: keyof Entry, entries: AsyncIterable<Entry>) => Promise<unknown[]>} */
const each = async (property, entries) => (await all(entries)).map((entry) => entry[property]);

/** @type {(moment?: number) => boolean} */
const isInAnHour = (moment = 0) => Math.abs(moment - Date.now() - HOUR) < HOUR / 2;

/** @param {Client} client */
async function cluster(client) {
  equal((await client.status()).nodes.length, 3);

  const { token } = await client.request("POST", "/v1/login", { user: "ops", password: "secret" }, {});
  let requests = 0;
  /** @type {Options} */
  const options = {
    token,
    timeout: MINUTE,
    fetch(url, request) {
      requests += 1;
      return fetch(url, request);
    },
  };
  const other = new Client(URLS.split(","), options);
  ok((await other.namespaces()).some((info) => info.name === "past"));
  ok(requests > 0);

  /** @type {Mode} */
  const mode = "eventual";
  const info = await client.createNamespace("carts", { mode, members: [1, 2, 3], copies: 2 });
  equal(info.mode, mode);
  deepEqual(info.members, [1, 2, 3]);
  equal(info.copies, 2);
  equal(info.leader, null);
  equal((await client.createNamespace("orders")).mode, "strong");
  ok(client.namespace("orders") instanceof Namespace);

  const brief = await client.createNamespace("brief", { replicas: 1 });
  equal(brief.members.length, 1);
  equal((await client.planSwitch("brief", "eventual", { without: [] })).to, "eventual");
  const switched = await client.switch("brief", "eventual", { without: [], wait: true });
  ok(switched.epoch > brief.epoch);
  ok(switched.phase !== "switching");
  await refused("invalid_request", client.abortSwitch("brief"));
  await client.deleteNamespace("brief");
  ok((await client.namespaces()).every((info) => info.name !== "brief"));
}

/** @param {Namespace} shop */
async function values(shop) {
  /** @type {Data} */
  const binary = Uint8Array.of(255, 0);
  await shop.put(binary, binary);
  deepEqual((await shop.get(binary))?.value, binary);
  await shop.delete(binary);
  equal(await shop.get(binary), null);

  const version = await shop.put("tea/1", "green", { ttl: HOUR });
  const entry = await shop.get("tea/1");
  ok(entry instanceof Entry);
  equal(entry.text, "green");
  equal(entry.version, version);
  ok(isInAnHour(entry.expiresMs));
  ok(isInAnHour(Number(entry.writtenMs) + HOUR));
  equal(await shop.get("tea/1", { known: entry }), entry);
  ok(await shop.expire("tea/1", "never"));
  equal((await shop.get("tea/1"))?.expiresMs, undefined);

  await shop.put("tea/2", "black");
  deepEqual(await each("key", shop.scan({ prefix: "tea/", page: 1 })), ["tea/1", "tea/2"]);
  deepEqual(await each("text", shop.scan({ from: "tea/1", to: "tea/2", keysOnly: true })), [""]);

  equal((await shop.resume(shop.session).get("tea/2"))?.text, "black");
  /** @type {Tuning["freshness"][]} */
  const choices = ["default", "quorum", "if-possible", 30_000];
  for (const freshness of choices) {
    const tuned = shop.tuned({ freshness, copies: 3 });
    await tuned.put("tea/2", "black");
    equal((await tuned.get("tea/2"))?.text, "black");
    ok(tuned.age >= 0);
  }
}

/** @param {Namespace} shop */
async function countersSetsAndMaps(shop) {
  await shop.setCounter("sold", 10, { ttl: HOUR });
  equal(await shop.add("sold", 4, { id: "order-7" }), 14n);
  equal(await shop.add("sold", 4n, { id: "order-7" }), 14n);
  equal(await shop.add("sold", 1, { ttl: HOUR }), 15n);
  equal(await shop.add("sold"), 16n);
  equal(await shop.counter("sold"), 16n);
  const window = await shop.addInWindow("logins", HOUR, 2);
  equal(window.count, 2n);
  ok(isInAnHour(window.endsMs));

  ok(await shop.addMember("tags", "red", { ttl: HOUR }));
  ok(await shop.addMember("tags", "blue"));
  ok(await shop.removeMember("tags", "blue"));
  ok(await shop.hasMember("tags", "red"));
  deepEqual(await all(shop.members("tags")), ["red"]);
  equal(await shop.countMembers("tags"), 1);

  await shop.setField("cart", "note", "gift", { ttl: HOUR });
  equal(await shop.add("cart", 2, { field: "tea" }), 2n);
  equal((await shop.field("cart", "note"))?.text, "gift");
  deepEqual(await each("name", shop.fields("cart")), ["note", "tea"]);
  ok(await shop.removeField("cart", "note"));
  equal(await shop.countFields("cart"), 1);

  deepEqual(await each("type", shop.elements({ key: "cart" })), ["map"]);
  deepEqual(await each("key", shop.elements({ prefix: "ta", keysOnly: true, page: 1 })), ["tags"]);
  deepEqual(await each("key", shop.elements({ from: "s", to: "t" })), ["sold"]);
}

/** @param {Namespace} orders */
async function conditions(orders) {
  const created = await orders.put("order", "new", { ifAbsent: true, ttl: HOUR });
  await refused("compare_failed", orders.put("order", "again", { ifAbsent: true }));
  const paid = await orders.put("order", "paid", { ifVersion: created, ttl: "keep" });
  ok(isInAnHour((await orders.get("order"))?.expiresMs));
  await refused("compare_failed", orders.delete("order", { ifVersion: created }));

  /** @type {Condition[]} */
  const allTrue = [
    { exists: { key: "order" } },
    { absent: { key: "nothing" } },
    { version: { key: "order", is: paid } },
    { value: { key: "order", is: "paid" } },
    { has_member: { key: "tags", member: "red" } },
    { lacks_member: { key: "tags", member: "blue" } },
    { at_least: { key: "cart", field: "tea", number: 2 } },
    { at_most: { key: "cart", field: "tea", number: 2n } },
  ];
  /** @type {BatchResult} */
  const done = await orders.transaction(allTrue, [{ put: { key: "order", value: "sent" } }]);
  ok(done.held);
  equal(done.version, (await orders.get("order"))?.version);
  const failed = await orders.transaction([{ absent: { key: "order" } }], [], [{ get: { key: "order" } }]);
  equal(failed.held, false);
  equal(failed.results[0].entry?.text, "sent");
}

/** @param {Namespace} orders */
async function batches(orders) {
  /** @type {Step[]} */
  const writes = [
    { put: { key: "draft", value: "one", ttl: HOUR } },
    { delete: { key: "order" } },
    { add: { key: "sold", amount: 4, id: "order-8" } },
    { add: { key: "cart", field: "cake", amount: 1n } },
    { add_member: { key: "tags", member: "green" } },
    { remove_member: { key: "tags", member: "red" } },
    { set_field: { key: "cart", field: "note", value: "urgent" } },
    { remove_field: { key: "cart", field: "tea" } },
    { expire: { key: "sold", ttl: "never" } },
  ];
  await orders.batch(writes);
  equal(await orders.get("order"), null);
  deepEqual(await all(orders.members("tags")), ["green"]);
  deepEqual(await each("name", orders.fields("cart")), ["cake", "note"]);

  const reads = [{ get: { key: "draft" } }, { get_counter: { key: "sold" } }, { get_field: { key: "cart", field: "note" } }];
  const texts = (await orders.batch(reads)).results.map((result) => result.entry?.text);
  deepEqual(texts, ["one", "20", "urgent"]);

  const [result] = (await orders.batch([{ delete_prefix: { prefix: "tea/" } }])).results;
  equal(result.deleted, 2);
  ok(!result.more);
}

/** @param {Namespace} past */
async function history(past) {
  await past.add("sold");
  await past.addMember("tags", "red");
  await past.setField("cart", "note", "gift");
  await past.put("price", "4");
  const revision = await past.revision();
  equal((await past.get("price"))?.revision, revision);

  await past.add("sold");
  await past.removeMember("tags", "red");
  await past.removeField("cart", "note");
  await past.put("price", "5");
  equal((await past.get("price"))?.writes, 2);
  deepEqual(await each("text", past.history("price")), ["5", "4"]);

  const earlier = { revision, local: false };
  equal((await past.get("price", earlier))?.text, "4");
  // `typed` is the step that the changelog asks for.
  deepEqual(await each("text", past.scan({ ...earlier, typed: false })), ["4"]);
  deepEqual(await each("key", past.elements(earlier)), ["cart", "sold", "tags"]);
  equal(await past.counter("sold", earlier), 1n);
  ok(await past.hasMember("tags", "red", earlier));
  deepEqual(await all(past.members("tags", earlier)), ["red"]);
  equal((await past.field("cart", "note", earlier))?.text, "gift");
  deepEqual(await each("text", past.fields("cart", earlier)), ["gift"]);
  equal(await past.get("nothing", { local: true }), null);
}

/** @param {Namespace} past */
async function watches(past) {
  /** @type {WatchEvent[]} */
  const events = [];
  for await (const event of await past.watch({ key: "price", present: true, previous: true })) {
    events.push(event);
    if (event.kind === "complete") await past.put("price", "6");
    if (event.kind === "put") break;
  }
  const kinds = events.map((event) => event.kind);
  deepEqual(kinds, ["present", "complete", "put"]);
  deepEqual(events[2].entry?.previous, new TextEncoder().encode("5"));

  // A second watch continues where the first one has ended.
  const watch = await past.watch({ prefix: "news/" });
  ok(watch instanceof Watch);
  watch.close();
  await past.put("news/1", "open");
  const continued = await past.watch({ from: "news/", to: "news0", after: watch.cursor });
  equal((await first(continued))?.entry?.text, "open");
}

/** @param {Namespace} orders */
async function leasesAndLocks(orders) {
  const lease = await orders.lease(HOUR);
  ok(lease instanceof Lease);
  await orders.put("worker/1", "up", { lease });
  await orders.batch([{ put: { key: "worker/2", value: "up", lease: lease.id } }]);
  equal((await orders.get("worker/1"))?.lease, lease.id);
  equal(lease.lost, false);
  await lease.revoke();
  ok(lease.signal.aborted);
  deepEqual(await all(orders.scan({ prefix: "worker/" })), []);

  const lock = await orders.lock("nightly", { value: "ada", ttl: HOUR, wait: MINUTE });
  ok(lock instanceof Lock);
  const holder = await orders.lockHolder("nightly");
  equal(holder?.token, lock.token);
  equal(holder?.value, "ada");
  await refused("locked", orders.lock("nightly", { wait: 0 }));
  await lock.release();
  ok(lock.lease.lost);
  equal(await orders.lockHolder("nightly"), null);
}

/** @param {Namespace} contested */
async function conflicts(contested) {
  /** @type {Conflict[]} */
  const [conflict] = await contested.conflicts({ key: "a" });
  equal(conflict.key, "a");
  equal(conflict.cause, "concurrent");
  equal(conflict.loser.entry.text, "lost");
  equal(conflict.loser.node, 1);
  equal(conflict.loser.deleted, false);
  equal(conflict.loser.truncated, false);

  equal((await first(contested.followConflicts({ key: "a" })))?.id, conflict.id);
  equal((await first(contested.followConflicts({ prefix: "b" })))?.key, "b");
  equal((await first(contested.followConflicts({ from: "c", to: "d" })))?.key, "c");
  deepEqual(await all(contested.followConflicts({ signal: AbortSignal.abort() })), []);

  await refused("compare_failed", contested.putBack(conflict, { ifAbsent: true }));
  const version = await contested.putBack(conflict, { ifVersion: conflict.winner.entry.version });
  equal((await contested.get("a"))?.version, version);

  const [unwanted] = await contested.conflicts({ prefix: "b" });
  await contested.dismiss(unwanted);
  const deadline = performance.now() + MINUTE;
  while ((await contested.conflicts({ from: "b", to: "c" })).length > 0) {
    ok(performance.now() < deadline, "the conflict is still listed");
    await pause(50);
  }
}

/** @param {Namespace} orders */
async function documentsAndLists(orders) {
  await orders.put("menu/today", "one cake");
  const menu = await orders.mirror("menu/");
  const visitor = orders.newSession();
  equal(await visitor.updateJson("last-number", (last) => Number(last ?? 0) + 1), 1);
  await visitor.putJson("placed/1", { item: menu.get("menu/today")?.text }, { ifAbsent: true });
  await visitor.putJson("placed/2", { item: "tea" });
  await orders.put("menu/today", "two cakes");
  while (menu.get("menu/today")?.text !== "two cakes") ok(await menu.changed({ timeout: MINUTE }));
  menu.close();

  const later = orders.newSession(visitor.session);
  deepEqual(await later.getJson("placed/1", { timeout: MINUTE }), { item: "one cake" });
  deepEqual((await first(later.scan({ prefix: "placed/", reverse: true, limit: 1 })))?.json(), { item: "tea" });
  deepEqual(await each("key", later.scan({ prefix: "placed/", after: "placed/1", page: 1 })), ["placed/2"]);
  deepEqual(await each("key", later.scan({ prefix: "placed", folders: true })), ["placed/"]);
  await later.update("placed/1", () => null);
  equal(await later.count({ prefix: "placed/" }), 1);

  const lock = await orders.lock("locks/report");
  ok((await orders.transaction([{ holds: lock }], [{ put: { key: "report", value: "done" } }])).held);
  ok(!lock.signal.aborted);
  await lock.release();
}

/** @type {(client: Client, stock: Namespace) => Promise<void>} */
async function deferredWrites(client, stock) {
  await client.setDeferred("orders", true);
  await stock.setCounter("teapots", 3);
  const conditions = [{ at_least: { key: "teapots", number: 2 } }];
  const sale = await stock.runOrDefer([{ add: { key: "teapots", amount: -2 } }], { conditions });
  ok(sale instanceof Deferred || sale.held);
  equal(await stock.counter("teapots", { deferred: true }), 1n);
  deepEqual((await stock.deferredWrites({ refused: true })).writes, []);
}

const client = new Client(URLS, { user: "ops", password: "secret", timeout: MINUTE });
await cluster(client);
for (const name of ["orders", "carts"]) {
  await values(client.namespace(name));
  await countersSetsAndMaps(client.namespace(name));
}
await conditions(client.namespace("orders"));
await batches(client.namespace("orders"));
await leasesAndLocks(client.namespace("orders"));
await documentsAndLists(client.namespace("orders"));
await deferredWrites(client, client.namespace("orders"));
await history(client.namespace("past"));
await watches(client.namespace("past"));
await conflicts(client.namespace("contested"));
