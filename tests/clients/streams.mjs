// Watches, mirrors and locks of the JavaScript package, with connections that break at exact moments.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { Client } from "../../client/javascript/src/index.js";
import { all, eventually, mock } from "./mock.mjs";

const HOUR = 3_600_000;

const flagsAt = (node, options) => new Client(node.url, { timeout: Infinity, ...options }).namespace("flags");
const begin = (request) => request.event("progress", {}, "start");

describe("a watch", () => {
  test("loses no event to a wait that ends early", async (t) => {
    const node = await mock(t, begin);
    const watch = await flagsAt(node).watch({ signal: t.signal });
    assert.equal(await watch.next({ timeout: 5 }), null);
    await assert.rejects(watch.next({ signal: AbortSignal.timeout(5) }), { name: "TimeoutError" });

    node.requests[0].event("put", { key: "a" });
    node.requests[0].event("put", { key: "b" }, "1");
    assert.equal((await watch.next()).entry.key, "a");

    // The cursor stays before a group that was not handled to its end.
    watch.close();
    assert.equal(await watch.next(), null);
    assert.equal(watch.cursor, "start");
  });

  test("ends its waiting loop and its connection, however it is closed", async (t) => {
    const node = await mock(t, begin);
    for (const close of [({ watch }) => watch.close(), ({ events }) => events.return(), ({ call }) => call.abort()]) {
      const call = new AbortController();
      const watch = await flagsAt(node).watch({ signal: call.signal });
      const events = watch[Symbol.asyncIterator]();
      const loop = all(events);

      await close({ watch, events, call });
      assert.deepEqual(await loop, []);
      await node.requests.at(-1).closed;
    }
  });

  test("continues through a broken group, a proxy's error and the end of its token", async (t) => {
    const script = [
      (request) => request.answer({ token: "old" }),
      (request) => {
        begin(request);
        request.event("put", { key: "a" });
        request.response.end();
      },
      (request) => request.answer("<html>", {}, 502),
      (request) => request.answer({ ok: true }),
      (request) => request.event("problem", { code: "invalid_token", class: "caller" }),
      (request) => request.refuse("invalid_token", "caller"),
      (request) => request.answer({ token: "new" }),
      (request) => {
        request.event("put", { key: "a" }, "1");
        request.event("problem", { code: "compacted", class: "caller" });
      },
    ];
    const node = await mock(t, (request) => script.shift()(request));
    const watch = await flagsAt(node, { user: "ops", password: "secret" }).watch({ signal: t.signal });

    assert.equal((await watch.next()).entry.key, "a");
    await assert.rejects(watch.next(), { code: "compacted" });
    assert(node.requests[3].path.endsWith("ready"), "a short request lets nginx trust its node again");
    assert.equal(node.requests.at(-1).headers["last-event-id"], "start");
    assert.equal(node.requests.at(-1).headers.authorization, "Bearer new");
  });
});

test("a new stream alone does not make a mirror younger", async (t) => {
  const node = await mock(t, (request, count) => {
    request.event(count === 1 ? "complete" : "progress", {}, String(count));
    request.response.end();
  });
  const mirror = await flagsAt(node).mirror("", { signal: t.signal });
  const confirmed = performance.now();
  await eventually(() => node.requests[2]);

  const elapsed = performance.now() - confirmed;
  assert(mirror.age >= elapsed);
});

test("a mirror shows only whole states", async (t) => {
  const node = await mock(t, (request, count) => {
    if (count > 1) return;
    request.event("present", { key: "old", value: "on" }, "1");
    request.event("present", { key: "visits", type: "counter" });
    request.event("complete", {}, "2");
  });
  const mirror = await flagsAt(node).mirror("", { signal: t.signal });
  assert.deepEqual(mirror.keys(), ["old", "visits"]);

  // The connection breaks while all keys are read again.
  node.requests[0].event("restarted");
  node.requests[0].event("present", { key: "new" }, "3");
  node.requests[0].response.end();
  const second = await eventually(() => node.requests[1]);
  assert.equal(await mirror.changed({ timeout: 0 }), false);
  assert.deepEqual(mirror.keys(), ["old", "visits"]);

  second.event("complete", {}, "4");
  assert(await mirror.changed());
  assert.deepEqual(mirror.keys(), ["new"]);

  // A final error interrupts a transaction.
  second.event("delete", { key: "new" });
  second.event("problem", { code: "permission_denied", class: "caller" });
  await assert.rejects(mirror.changed(), { code: "permission_denied" });
  assert.equal(mirror.error.code, "permission_denied");
  assert.deepEqual(mirror.keys(), ["new"]);
});

test("a lock that is released at once costs no watch", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const paths = [];
  const answer = async (url) => {
    paths.push(new URL(url).pathname.split("/")[4]);
    return Response.json({ id: "1f", token: "7", key: "job/1f", version: "1" });
  };
  const lock = await flagsAt(await mock(t, () => {}), { fetch: answer }).lock("job", { ttl: HOUR });

  await new Promise(setImmediate);
  await lock.release();
  assert.deepEqual(paths, ["leases", "locks", "leases"]);
});

describe("a lock", { concurrency: true }, () => {
  /** Returns a lock, and its place in the queue. */
  async function lockWith(t, handleWatch) {
    const place = { version: "1", reads: 0 };
    const node = await mock(t, (request) => {
      if (request.path.endsWith("watch")) return handleWatch(request);
      if (request.query.key !== "job/1f") return request.answer({ id: "1f", token: "7", key: "job/1f", version: "1" });
      place.reads++;
      request.answer("", { etag: `W/"${place.version}"`, "duet-lease": "1f" });
    });
    const lock = await flagsAt(node).lock("job", { ttl: HOUR });
    t.after(() => lock.lease.abandon());
    return { lock, place };
  }

  test("is lost if its place has gone before the watch begins", async (t) => {
    const { lock } = await lockWith(t, (request) => request.event("complete", {}, "1"));
    await eventually(() => lock.signal.aborted);
    assert(lock.lost && lock.lease.lost);
  });

  test("reads its place if a quota refuses the watch", async (t) => {
    const { lock, place } = await lockWith(t, (request) => request.refuse("quota_exceeded", "caller"));
    await eventually(() => place.reads > 1);
    assert(!lock.lost);

    place.version = "2";
    await eventually(() => lock.lost);
  });

  test("leaves the queue after an abort, even if the node hangs", async (t) => {
    const node = await mock(t, (request, count) => count === 1 && request.answer({ id: "1f" }));
    const call = new AbortController();
    const waiting = flagsAt(node).lock("job", { ttl: HOUR, signal: call.signal });
    await eventually(() => node.requests[1]);

    call.abort();
    await assert.rejects(waiting, { name: "AbortError" });
    const revocation = await eventually(() => node.requests.find(({ method }) => method === "DELETE"));
    revocation.answer();
    await revocation.closed;
  });
});
