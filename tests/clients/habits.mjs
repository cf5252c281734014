// Lists, JSON, updates, sessions, mirrors and locks of the JavaScript package, with the real node in DUET_URLS.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "../../client/javascript/src/index.js";
import { all, eventually } from "./mock.mjs";

const HOUR = 3_600_000;

const connect = (fetch) => new Client(process.env.DUET_URLS, { user: "ops", password: "secret", timeout: 60_000, fetch });
const duet = connect();
await duet.createNamespace("stock");
await duet.createNamespace("carts", { mode: "eventual" });
await duet.createNamespace("likes", { mode: "eventual" });
const stock = duet.namespace("stock");
const carts = duet.namespace("carts");
const likes = duet.namespace("likes");

for (const [mode, shop] of Object.entries({ strong: stock, eventual: carts })) {
  test(`the options of a list combine in ${mode} mode`, async () => {
    await shop.batch(["a/1", "a/2/x", "a/2/y", "a/3", "b"].map((key) => ({ put: { key, value: "v" } })));
    assert.equal(await shop.count({ prefix: "a/" }), 4);

    for (const page of [1, 2, undefined]) {
      const keys = async (options) => (await all(shop.scan({ prefix: "a/", page, ...options }))).map(({ key }) => key);
      assert.deepEqual(await keys({ limit: 0 }), []);
      assert.deepEqual(await keys({ limit: 3 }), ["a/1", "a/2/x", "a/2/y"]);
      assert.deepEqual(await keys({ limit: 2, reverse: true, after: "a/3" }), ["a/2/y", "a/2/x"]);
      assert.deepEqual(await keys({ folders: true, reverse: true }), ["a/3", "a/2/", "a/1"]);
      assert.deepEqual(await keys({ folders: true, after: "a/2/" }), ["a/3"]);
    }
  });

  test(`gets that share a request have the results of single ones in ${mode} mode`, async () => {
    const binary = Uint8Array.of(0xff, 0);
    await shop.put("shared/plain", "v");
    await shop.put("shared/ending", "", { ttl: HOUR });
    await shop.put(binary, binary);
    await shop.add("shared/counter", 1);

    const keys = ["shared/plain", "shared/ending", binary, "shared/absent", "shared/plain"];
    for (const further of [[], ["shared/counter"], ["x".repeat(100_000)]]) {
      const single = [];
      for (const key of [...keys, ...further]) single.push(...(await Promise.allSettled([shop.get(key)])));
      const shared = await Promise.allSettled([...keys, ...further].map((key) => shop.get(key)));
      const outcome = ({ value, reason }) => (reason ? reason.code : value);
      assert.deepEqual(shared.map(outcome), single.map(outcome));
    }
  });

  test(`each of many puts returns the version of its value in ${mode} mode`, async () => {
    const puts = Array.from({ length: 40 }, (_, number) => ({ key: `many/${number % 30}`, value: String(number) }));
    const versions = await Promise.all(puts.map(({ key, value }) => shop.put(key, value, { ttl: HOUR })));
    for (const { key } of puts) {
      const entry = await shop.get(key);
      const writers = puts.filter((put, at) => put.key === key && versions[at] === entry.version);
      assert.deepEqual([writers.map(({ value }) => value), entry.expiresMs > 0], [[entry.text], true]);
    }
  });

  test(`a mirror follows its prefix in ${mode} mode`, async (t) => {
    await shop.putJson("flags/größe", { ttl: 5 });
    await shop.add("flags/visits", 3);
    await shop.setField("flags/theme", "colour", "blue");
    const mirror = await shop.mirror("flags/", { signal: t.signal });
    assert.deepEqual([await shop.count({ prefix: "flags/" }), await shop.count({ prefix: "flags/", typed: false })], [3, 1]);
    assert.deepEqual([mirror.size, mirror.get("flags/visits").text, mirror.elements("flags/theme")[0].text], [2, "3", "blue"]);
    assert.deepEqual(mirror.get(Buffer.from("flags/größe")).json(), { ttl: 5 });

    await shop.batch([{ delete_prefix: { prefix: "flags/" } }, { put: { key: "flags/dark", value: "on" } }]);
    while (mirror.keys().join() !== "flags/dark") await mirror.changed();

    mirror.close();
  });
}

test("an update rounds no number, and a mirror promises no freshness", async () => {
  await stock.put("large", '{"ids":[9223372036854775807]}');
  await assert.rejects(stock.updateJson("large", (value) => value), RangeError);
  await assert.rejects(stock.tuned({ freshness: "quorum" }).mirror("large"), TypeError);
});

test("concurrent updates all count, and keep the TTL", async () => {
  await stock.updateJson("visits", () => 0, { ttl: HOUR });
  const { expiresMs } = await stock.get("visits");
  await Promise.all(Array.from({ length: 8 }, () => stock.updateJson("visits", async (count) => count + 1)));
  assert.equal(await stock.getJson("visits"), 8);
  assert.equal((await stock.get("visits")).expiresMs, expiresMs);

  // A forgotten `return` deletes nothing.
  await assert.rejects(stock.update("visits", () => {}), TypeError);
  assert.equal(await stock.update("visits", () => null), null);
  assert.equal(await stock.getJson("visits"), null);
  await assert.rejects(carts.update("visits", () => "1"), { code: "unsupported" });
});

test("one text carries the sessions of two namespaces", async () => {
  await carts.put("k", "cart");
  await likes.put("k", "like");

  const visitor = carts.newSession(likes.session);
  assert.equal((await visitor.get("k")).text, "cart");
  assert(visitor.session.split(",").includes(likes.session));
});

test("a write that arrives after the session's next write is refused", async () => {
  let heldBack;
  const holdOnce = (url, options) => {
    if (heldBack || !options.headers.has("duet-before-ms")) return fetch(url, options);
    heldBack = () => fetch(url, { ...options, signal: null });
    throw new Error("the proxy hangs");
  };
  const visitor = connect(holdOnce).namespace("carts");
  await assert.rejects(visitor.expire("cart", 1), { code: "outcome_unknown" });
  await visitor.put("cart", "paid");

  assert.equal((await (await heldBack()).json()).code, "late");
  assert.equal((await visitor.get("cart")).expiresMs, undefined);
});

test("a holder notices each write of its place, and its transactions then fail", async () => {
  for (const disturb of [
    () => stock.batch([{ delete_prefix: { prefix: "import/" } }]),
    (lock) => stock.put(lock.key, "edited", { ttl: "keep" }),
  ]) {
    const lock = await stock.lock("import", { ttl: HOUR });
    const write = (shop) => shop.transaction([{ holds: lock }], [{ put: { key: "import/row", value: "v" } }]);
    assert((await write(stock)).held);
    await assert.rejects(write(carts), TypeError);
    assert(!lock.lost);

    await disturb(lock);
    await eventually(() => lock.signal.aborted);
    assert(!(await write(stock)).held);
    await lock.release();
  }
});
