// Calls of the JavaScript package with nodes and proxies that hang, refuse, or lose answers.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { Client } from "../../client/javascript/src/index.js";
import { clusterTime, eventual, eventually, mock } from "./mock.mjs";

/** Only the limits of single calls end the waits of such a client. */
const PATIENT = { timeout: Infinity };

/** A little more than the time in which a call looks for a node with a quorum. */
const QUORUM_PATIENCE = 1550;

const STRONG = { "duet-position": "1.1.1" };

const limitOf = (request) => Number(request.headers["duet-before-ms"]);

test("gets that begin together share a request", async (t) => {
  const found = ({ get }) => ({ value: get.key, version: "1", written_ms: 1 });
  const node = await mock(t, (request) => request.answer({ held: true, results: JSON.parse(request.body).then.map(found) }));
  const stock = new Client(node.url, PATIENT).namespace("stock");

  const keys = Array.from({ length: 64 }, (_, number) => `k${number}`);
  const entries = await Promise.all(keys.map((key) => stock.get(key)));
  assert.deepEqual([entries.map(({ text }) => text), node.requests.length], [keys, 1]);
});

test("puts that begin together share a request, unless they have the same key", async (t) => {
  const node = await mock(t, (request) => {
    if (request.path.endsWith("/batch")) request.answer({ version: "shared" }, STRONG);
    else request.answer("", { ...STRONG, etag: '"own"' });
  });
  const stock = new Client(node.url, PATIENT).namespace("stock");

  const versions = await Promise.all(["a", "b", "c", "a", "d"].map((key) => stock.put(key, "v", { ttl: 1000 })));
  assert.deepEqual(versions, ["own", "shared", "shared", "shared", "shared"]);
  const batch = node.requests.find(({ path }) => path.endsWith("/batch"));
  assert.deepEqual(JSON.parse(batch.body).then[0], { put: { key: "a", value: "v", ttl: "1000ms" } });
});

test("a refused put fails alone", async (t) => {
  const node = await mock(t, (request) => {
    if (request.query.key && request.query.key !== "secret") request.answer("", { ...STRONG, etag: '"own"' });
    else request.refuse("permission_denied", "caller");
  });
  const stock = new Client(node.url, PATIENT).namespace("stock");

  const outcomes = await Promise.allSettled(["a", "b", "secret", "c"].map((key) => stock.put(key, "v")));
  assert.deepEqual(outcomes.map(({ value, reason }) => value ?? reason.code), ["own", "own", "permission_denied", "own"]);
});

test("the next write of a key waits until it fences an aborted one", async (t) => {
  const node = await mock(t, (request) => request.body === "new" && request.answer("", STRONG));
  const stock = new Client(node.url, PATIENT).namespace("stock");
  const abort = new AbortController();
  const older = stock.put("older", "old");
  await eventually(() => node.requests.length === 1);
  const aborted = assert.rejects(stock.put("k", "old", { signal: abort.signal }));
  await eventually(() => node.requests.length === 2);

  abort.abort();
  const next = stock.put("k", "new");
  await stock.put("other", "new");
  node.requests[0].answer("", STRONG);
  await Promise.all([older, aborted, next]);
  assert.deepEqual([node.requests[3].query.key, node.requests[3].headers["duet-attempt"]], ["k", "4 4 1.1.1"]);
});

test("puts share no request in an eventual namespace", async (t) => {
  const node = await mock(t, eventual((request) => request.answer("", { etag: `"${request.query.key}"` })));
  const keys = ["a", "b", "c", "d"];
  const carts = new Client(node.url, PATIENT).namespace("carts");
  assert.deepEqual(await Promise.all(keys.map((key) => carts.put(key, "v"))), keys);
});

test("an empty key is refused among other gets, too", async (t) => {
  // In a batch, a node takes the empty key for an absent one.
  const node = await mock(t, (request) =>
    request.body ? request.answer({ results: JSON.parse(request.body).then.map(() => ({})) }) : request.refuse("invalid_request", "caller"),
  );
  const stock = new Client(node.url, PATIENT).namespace("stock");

  const others = Promise.all(["a", "b", "c", "d"].map((key) => stock.get(key)));
  await assert.rejects(stock.get(""), { code: "invalid_request" });
  assert.deepEqual(await others, [null, null, null, null]);
});

test("a key that fits into no URL is refused with that reason", async (t) => {
  const node = await mock(t, (request) => request.answer("v"));
  await assert.rejects(new Client(node.url, PATIENT).namespace("stock").get("é".repeat(15_000)), /the URL would have more/);
});

test("a path may have spaces and other scripts", async (t) => {
  const node = await mock(t, (request) => request.answer({}));
  await new Client(node.url, PATIENT).request("GET", "/v1/users/é b");
  assert.equal(node.requests[0].path, "/v1/users/%C3%A9%20b");
});

test("a client from the environment uses the option fetch", async (t) => {
  const node = await mock(t, (request) => request.answer("v"));
  t.mock.property(process, "env", { DUET_URLS: node.url });
  const counted = t.mock.fn(fetch);

  await Client.fromEnv({ ...PATIENT, fetch: counted }).namespace("shop").get("k");
  assert.equal(counted.mock.callCount(), 1);
});

describe("a node without a quorum", { concurrency: true }, () => {
  test("gets one attempt of a call that has waited for a slot", async (t) => {
    const node = await mock(t, async (request, count) => {
      if (count <= 64) await pause(QUORUM_PATIENCE);
      request.refuse("no_quorum");
    });
    const stock = new Client(node.url, PATIENT).namespace("stock");

    await Promise.all(Array.from({ length: 100 }, () => assert.rejects(stock.put("k", "v"), { code: "no_quorum" })));
    assert.equal(node.requests.length, 100);
  });

  test("does not keep a first write from the next address", async (t) => {
    // The first refusal concerns only the position of a new client.
    const cutOff = await mock(t, eventual((request) => pause(QUORUM_PATIENCE).then(() => request.refuse("no_quorum"))));
    const connected = await mock(t, (request) => request.answer());
    await new Client([cutOff.url, connected.url], PATIENT).namespace("stock").put("k", "v");
  });
});

describe("waits", () => {
  test("hanging requests block neither other namespaces, nor other sessions, nor local reads", async (t) => {
    const node = await mock(t, (request) => request.query.key === "free" && request.answer("v"));
    const duet = new Client(node.url, PATIENT);
    const stock = duet.namespace("stock");
    const hanging = new AbortController();
    const reads = Array.from({ length: 300 }, () => stock.get("held", { signal: hanging.signal }));
    await eventually(() => node.requests.length >= 64);

    await duet.namespace("carts").get("free");
    await stock.newSession().get("free");
    await stock.get("free", { local: true });

    // A write that never gets a slot has certainly not run.
    await assert.rejects(stock.put("free", "v", { timeout: 20 }), { code: "timed_out", kind: "retry" });

    // Aborted calls return their slots.
    hanging.abort();
    await Promise.allSettled(reads);
    await stock.get("free");
  });

  test("the retries of one namespace send no other namespace to a silent node", async (t) => {
    const alive = await mock(t, (request) => (request.path.includes("stock") ? request.refuse("no_quorum") : request.answer()));
    const silent = await mock(t, () => {});
    const duet = new Client([alive.url, silent.url], PATIENT);

    const strong = duet.namespace("stock").get("k");
    const held = await eventually(() => silent.requests[0]);
    await duet.namespace("carts").get("k");
    assert.equal(silent.requests.length, 1);

    held.answer();
    await strong;
  });

  test("a call gives up on a login, which still serves the other calls", async (t) => {
    const node = await mock(t, (request) => request.headers.authorization === "Bearer one" && request.answer());
    const shop = new Client(node.url, { ...PATIENT, user: "ops", password: "secret" }).namespace("shop");

    await assert.rejects(shop.put("k", "v", { timeout: 20 }), { code: "timed_out", kind: "retry" });
    const reading = shop.get("k");
    (await eventually(() => node.requests[0])).answer({ token: "one" });
    await reading;
  });

  test("a trickling answer ends, even if fetch loses the signal", async (t) => {
    const node = await mock(t, (request) => {
      const timer = setInterval(() => request.response.write("x"), 5);
      request.closed.then(() => clearInterval(timer));
    });
    const deaf = (url, options) => fetch(url, { ...options, signal: null });
    const shop = new Client(node.url, { timeout: 300, fetch: deaf }).namespace("shop");

    await assert.rejects(shop.get("k"), { kind: "retry" });
    await assert.rejects(shop.watch(), { kind: "retry" });
  });

  test("an abort closes the connection after a garbage collection", async (t) => {
    const node = await mock(t, (request) => request.response.write("x"));
    let hasHeaders = false;
    const observed = (url, options) => fetch(url, options).finally(() => (hasHeaders = true));
    const shop = new Client(node.url, { ...PATIENT, fetch: observed }).namespace("shop");
    const call = new AbortController();
    const reading = shop.get("k", { signal: call.signal });

    await eventually(() => hasHeaders);
    globalThis.gc();
    call.abort();
    await assert.rejects(reading, { name: "AbortError" });
    await node.requests[0].closed;
  });
});

describe("proxies", () => {
  test("a redirect is not followed, and a refusal for now is retried", async (t) => {
    const statuses = [307, 408, 429, 200];
    const proxy = await mock(t, (request) => request.answer("", { location: "/elsewhere" }, statuses.shift()));
    const shop = new Client(proxy.url, PATIENT).namespace("shop");

    await assert.rejects(shop.put("k", "v"), { code: "http_error", kind: "caller" });
    await shop.put("k", "v");
  });

  test("a first write whose refusal is lost still succeeds", async (t) => {
    const node = eventual((request) => request.answer());
    const proxy = await mock(t, (request, count) => (count === 1 ? request.answer("", {}, 502) : node(request)));
    await new Client(proxy.url, PATIENT).namespace("carts").put("k", "v");
  });

  test("a long session is joined in headers that nginx accepts", async (t) => {
    const node = await mock(t, (request, count) => request.answer("", { "duet-session": `joined${count}` }));
    const tokens = Array.from({ length: 200 }, (_, index) => String(index).padStart(70, "A"));
    const carts = new Client(node.url, PATIENT).namespace("carts").newSession(tokens.join());
    await carts.get("k");

    const headers = node.requests.map((request) => request.headers["duet-session"]);
    assert(headers.every((header) => header.length < 8000));
    assert(tokens.every((token) => headers.join().includes(token)));
    assert.equal(carts.session, `joined${headers.length}`);
  });
});

describe("deferred writes behind a load balancer", () => {
  /** Returns a balancer that takes its nodes in turn. `reached` has the requests that no node has refused. */
  async function balanced(t) {
    const cluster = { nodes: ["1", "2", "3"], reached: [], losesAnswer: false };
    const balancer = await mock(t, (request, count) => {
      const id = cluster.nodes[count % cluster.nodes.length];
      if ((request.headers["duet-node"] ?? id) !== id) return request.refuse("not_here", "retry", { "duet-node": id });

      cluster.reached.push({ id, defer: request.query.defer });
      if (cluster.losesAnswer && request.query.defer !== "repeated") return request.answer("<html>", {}, 502);
      request.answer({ deferred: `${id}-${count}` }, { "duet-node": id, "duet-position": "1.1.1" }, request.query.defer ? 202 : 200);
    });
    const stock = new Client(balancer.url, PATIENT).namespace("stock");
    return { cluster, stock, sell: (options) => stock.runOrDefer([{ add: { key: "tea", amount: -1 } }], options) };
  }

  test("writes, their retries and their reads reach one node", async (t) => {
    const { cluster, stock, sell } = await balanced(t);
    await Promise.all([sell(), sell(), sell()]);
    await stock.get("note", { deferred: true });

    cluster.losesAnswer = true;
    await sell();
    assert.equal(cluster.reached.at(-1).defer, "repeated");
    assert.equal(new Set(cluster.reached.map(({ id }) => id)).size, 1);
  });

  test("a dead node holds the client for one failed write", async (t) => {
    const { cluster, sell } = await balanced(t);
    await sell();
    cluster.nodes = cluster.nodes.filter((id) => id !== cluster.reached[0].id);

    await assert.rejects(sell({ timeout: 1000 }), { name: "DuetError" });
    assert.equal(cluster.reached.length, 1);
    await sell();
  });
});

describe("writes with an unknown outcome", { concurrency: true }, () => {
  /** Returns an eventual namespace whose first write has a fault. */
  async function withFault(t, fault, options) {
    const writes = [];
    const handle = (request) => {
      if (request.body === "{}") return request.answer();
      writes.push(request);
      if (writes.length === 1) return fault(request);

      const steps = request.path.endsWith("batch") && JSON.parse(request.body).then;
      request.answer(steps ? { results: steps.map(() => ({ deleted: 1 })) } : "1");
    };
    const node = await mock(t, eventual(handle), options);
    const connect = () => new Client(node.url, PATIENT).namespace("carts");
    return { carts: connect(), connect, writes };
  }

  const badGateway = (request) => request.answer("<html>", {}, 502);

  const afterOf = (request) => request.headers["duet-session"]?.match(/after\.\d+/)?.[0];

  function assertFollows(later, earlier) {
    assert.equal(afterOf(later), `after.${limitOf(earlier)}`);
    assert(limitOf(later) >= limitOf(earlier) + 1000);
  }

  for (const write of [
    (carts) => carts.put("cart/1", "v"),
    (carts) => carts.delete("cart/1"),
    (carts) => carts.expire("cart/1", 1000),
    (carts) => carts.setCounter("cart/1", 1),
    (carts) => carts.add("cart/1", 1, { ttl: 1000 }),
    (carts) => carts.addMember("cart/1", "m"),
    (carts) => carts.removeField(Buffer.from("cart/1"), "f"),
    (carts) => carts.batch([{ delete_prefix: { prefix: "cart/" } }]),
  ]) {
    test(`only the session's next write of the key follows ${write}`, async (t) => {
      const { carts, writes } = await withFault(t, badGateway);
      const began = clusterTime();
      await assert.rejects(write(carts), { code: "outcome_unknown" });
      assert(limitOf(writes[0]) > began);
      assert.match(writes[0].method, /POST|PATCH/);

      await carts.put("other", "v");
      await carts.newSession().put("cart/1", "v");
      assert(!writes.some(afterOf));

      await carts.put("cart/1", "v");
      assertFollows(writes.at(-1), writes[0]);
    });
  }

  test("an aborted write is in the session's text at once, for another process", async (t) => {
    const { carts, connect, writes } = await withFault(t, () => {});
    const call = new AbortController();
    const aborted = assert.rejects(carts.put("cart/1", "open", { signal: call.signal }), { name: "AbortError" });
    await eventually(() => writes[0]);

    call.abort();
    await connect().resume(carts.session).put("cart/1", "paid");
    assertFollows(writes[1], writes[0]);
    await aborted;
  });

  test("the delete of a prefix names the key", async (t) => {
    const { carts, writes } = await withFault(t, (request) => request.response.destroy());
    await assert.rejects(carts.put("cart/1", "v"), { code: "outcome_unknown" });

    await carts.batch([{ delete_prefix: { prefix: "cart/" } }]);
    assert(writes[1].headers["duet-session"].includes(`put.${limitOf(writes[0])}.Y2FydC8x.carts`));
    assertFollows(writes[1], writes[0]);
  });

  test("a late write gets more time, and an old limit is forgotten", async (t) => {
    const { carts, writes } = await withFault(t, (request) => request.refuse("late"));
    await carts.put("k", "v");

    assert(limitOf(writes[1]) >= writes[0].response.getHeader("duet-time-ms") + 1999);
    assert.equal(carts.session, "");
    assert.equal(carts.resume(`after.${clusterTime() - 3_600_000}`).session, "");
  });

  test("a server that tells no time gets no limit", async (t) => {
    const { carts, writes } = await withFault(t, (request) => request.answer(), { tellsTime: false });
    await carts.resume(`after.${clusterTime()}`).put("k", "v");

    const [{ method, headers }] = writes;
    assert.deepEqual([method, headers["duet-session"], headers["duet-before-ms"]], ["PUT", undefined, undefined]);
  });
});

describe("outcomes", () => {
  for (const [fault, onConnection] of [
    ["closes", (socket) => socket.destroy()],
    ["hangs", (socket) => socket.resume().on("error", () => {}).unref()],
  ]) {
    test(`a write goes to the second address if the first one ${fault} before the handshake`, async (t) => {
      const balancer = createServer(onConnection);
      await once(balancer.listen(0, "127.0.0.1"), "listening");
      t.after(() => balancer.close());
      const node = await mock(t, eventual((request) => request.answer()));

      // The first address works until the client knows that the namespace is eventual.
      const first = `https://127.0.0.1:${balancer.address().port}`;
      let isDown = false;
      const via = (url, options) => fetch(isDown ? url : url.replace(first, node.url), options);
      const carts = new Client([first, node.url], { fetch: via }).namespace("carts");
      await carts.put("k", "1");

      isDown = true;
      await carts.put("k", "2");
      assert.equal(node.requests.at(-1).body, "2");
    });
  }

  test("a verdict covers the lost copy of a numbered write", async (t) => {
    for (const [code, expected] of [["wrong_type", "wrong_type"], ["permission_denied", "outcome_unknown"]]) {
      const node = await mock(t, (request, count) => (count === 1 ? request.response.destroy() : request.refuse(code, "caller")));
      await assert.rejects(new Client(node.url, PATIENT).namespace("stock").put("k", "v"), { code: expected });
    }
  });
});
