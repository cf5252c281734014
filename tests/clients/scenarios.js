// Answers the commands of scenarios.txt, one on each line.

import assert from "node:assert/strict";
import readline from "node:readline";
import { Client, DuetError, Entry } from "../../client/javascript/src/index.js";

const connect = (fetch) => new Client(process.env.DUET_URLS, { user: "ops", password: "secret", timeout: 60_000, fetch });
let name, ns, loss, read, revision, lease, lock, queued, watch, events, conflicts;

const duet = connect(async (...request) => {
  const response = await fetch(...request);
  if (!loss || !response.ok) return response;
  for (const mode of loss) await connect().switch(name, `${mode}`);
  loss = null;
  throw new TypeError("the answer is lost");
});

assert.throws(() => new Client(process.env.DUET_URLS, { user: "ops" }), TypeError);
for (const options of [{ if_absent: true }, 5000]) await assert.rejects(duet.namespace("n").put("k", "1", options), TypeError);

/** These answer "ok". */
const actions = {
  followConflicts: () => (conflicts = ns.followConflicts()),
  use(word, mode) {
    watch?.close();
    ns = duet.namespace((name = `${word}`));
    return duet.createNamespace(name, { mode: `${mode}` });
  },
  switch: async (mode) => assert.equal((await duet.switch(name, `${mode}`)).mode, `${mode}`),
  loseAnswer: (...modes) => (loss = modes),
  put: (key, value) => ns.put(key, value),
  putFor: (key, value, ms) => ns.put(key, value, { ttl: Number(ms) }),
  create: (key, value) => ns.put(key, value, { ifAbsent: true }),
  replace: (key, value) => ns.put(key, value, { ifVersion: read.version }),
  setCounter: (key, number) => ns.setCounter(key, BigInt(number)),
  addAtOnce: (key, times) => Promise.all(Array.from({ length: Number(times) }, () => ns.add(key))),
  mark: async () => (revision = await ns.revision()),
  putCopies: (key, value, copies) => ns.tuned({ copies: Number(copies) }).put(key, value),
  putBack: async (key) => ns.putBack((await ns.conflicts({ key }))[0]),
  dismiss: async (key) => ns.dismiss((await ns.conflicts({ key }))[0]),
  lease: async () => (lease = await ns.lease(4000)),
  putLeased: (key, value) => ns.put(key, value, { lease }),
  revoke: () => lease.revoke(),
  queue: (key, value) => void (queued = ns.lock(key, { value })),
  async granted() {
    const earlier = lock;
    lock = await queued;
    assert.ok(lock.token > earlier.token && earlier.lease.lost && !lock.lease.lost);
  },
  unlock: () => lock.release(),
  async watch(prefix) {
    watch = await ns.watch({ prefix, present: true });
    events = watch[Symbol.asyncIterator]();
  },
};

const questions = {
  get: async (key) => (read = await ns.get(key)) && read.value,
  field: async (key, field) => (await ns.field(key, field))?.value ?? null,
  expire: (key, ms) => ns.expire(key, Number(ms) || "never"),
  scan: (prefix) => ns.scan({ prefix, page: 2 }),
  add: (key, amount) => ns.add(key, BigInt(amount)),
  addToField: (key, field, amount) => ns.add(key, BigInt(amount), { field }),
  addOnce: (key, id, amount) => ns.add(key, BigInt(amount), { id }),
  async isCurrent(level) {
    const tuned = ns.tuned({ freshness: String(level) === "30s" ? 30_000 : String(level) });
    await tuned.get("none");
    return tuned.age === 0;
  },
  getQuorum: async (key) => (await ns.tuned({ freshness: "quorum" }).get(key)).value,
  nextConflict: async () => (await conflicts.next()).value.key,
  losers: async () => (await ns.conflicts()).map(({ loser }) => loser.entry.value),
  async window(key) {
    const { count, endsMs } = await ns.addInWindow(key, 3_600_000);
    assert.ok(Math.abs(endsMs - Date.now() - 3_600_000) < 600_000);
    return count;
  },
  async sell(key, word) {
    const number = BigInt(word);
    const sold = await ns.transaction([{ at_least: { key, number } }], [{ add: { key, amount: -number } }], [{ get_counter: { key } }]);
    return [sold.held, sold.results[0].entry.value];
  },
  getMarked: async (key) => (await ns.get(key, { revision })).value,
  tryLock: async (key, value) => Boolean((lock = await ns.lock(key, { value, wait: 0 }))),
  holder: async (key) => (await ns.lockHolder(key))?.value ?? null,
  next: async () => Object.values((await events.next()).value),
};

async function shown(result) {
  if (result instanceof Entry) return `${await shown(result.name ?? result.key)}=${await shown(result.value)}`;
  if (typeof result === "string" || result instanceof Uint8Array) {
    return Buffer.from(result).toString("latin1").replace(/[^\w./-]/g, (c) => `%${Buffer.from(c, "latin1").toString("hex")}`);
  }
  if (!(result instanceof Object)) return result === null ? "none" : `${result ?? "ok"}`;
  const words = [];
  for await (const item of result) words.push(await shown(item));
  return words.join(" ");
}

for await (const line of readline.createInterface(process.stdin)) {
  const [word, ...rest] = line.split(" ");
  const [command, args] = [word.replace(/_(.)/g, (_, c) => c.toUpperCase()), rest.map((text) => Buffer.from(unescape(text), "latin1"))];
  try {
    const result = await (actions[command] ?? questions[command] ?? ns[command]).apply(ns, args);
    console.log(command in actions ? "ok" : await shown(result));
  } catch (error) {
    if (!(error instanceof DuetError)) throw error;
    console.log(error.code === "locked" ? "false" : `error ${error.code}`);
  }
}
