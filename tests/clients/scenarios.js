// Answers the commands of scenarios.txt, one on each line.

import assert from "node:assert/strict";
import { once } from "node:events";
import readline from "node:readline";
import { Client, DuetError, Entry } from "../../client/javascript/src/index.js";

const LEASE_TTL = 5000;
/** So long that no lock is renewed or expires during a scenario. */
const LOCK_TTL = 600_000;

const USER = { user: "ops", password: "secret" };
const patient = new Client(process.env.DUET_URLS, { ...USER, timeout: 45_000 });

let name;
let ns;
/** The results of earlier commands of a scenario. */
let saved = {};

assert.throws(() => new Client(process.env.DUET_URLS, { user: "ops" }), TypeError);
for (const options of [{ if_absent: true }, 5000]) await assert.rejects(patient.namespace("n").put("k", "1", options), TypeError);

/** The commands whose answer is "ok". */
const actions = {
  // Namespaces and sessions.
  createNamespace: (word, mode) => patient.createNamespace(`${word}`, { mode: `${mode}`, members: [1, 2, 3] }),
  use(word) {
    name = `${word}`;
    ns = patient.namespace(name);
  },
  async close() {
    await Promise.allSettled([saved.watch?.close(), saved.mirror?.close(), saved.lease?.revoke(), saved.lock?.release()]);
    saved = {};
  },
  switch: async (mode) => assert.equal((await patient.switch(name, `${mode}`)).mode, `${mode}`),
  patient: () => (ns = patient.namespace(name)),
  async impatient() {
    // On a busy machine, a login takes longer than this client waits.
    saved.token ??= (await patient.request("POST", "/v1/login", USER)).token;
    saved.impatient ??= new Client(process.env.DUET_URLS, { token: saved.token, timeout: 3000 });
    ns = saved.impatient.namespace(name);
  },
  newSession: () => (ns = ns.newSession()),
  saveSession: () => (saved.session = ns.session),
  resumeSession: () => (ns = ns.newSession(saved.session)),

  // Plain keys.
  put: (key, value) => ns.put(key, value),
  putFor: (key, value, ms) => ns.put(key, value, { ttl: Number(ms) }),
  putCopies: (key, value, copies) => ns.tuned({ copies: Number(copies) }).put(key, value),
  putJson: (key, text) => ns.putJson(key, JSON.parse(text)),
  putBoth: (key, other, value) => ns.batch([{ put: { key, value } }, { put: { key: other, value } }]),
  getAndPut: (key, other, value) => ns.batch([{ get: { key } }, { put: { key: other, value } }]),
  create: (key, value) => ns.put(key, value, { ifAbsent: true }),
  replace: (key, value) => ns.put(key, value, { ifVersion: saved.read.version }),
  incrementAtOnce: (key, times) => atOnce(times, () => ns.updateJson(key, (old) => (old ?? 0) + 1)),
  updateToNone: (key) => ns.update(key, () => null),
  deletePrefix: (prefix) => ns.batch([{ delete_prefix: { prefix } }]),
  mark: async () => (saved.revision = await ns.revision()),

  // Counters.
  setCounter: (key, number) => ns.setCounter(key, BigInt(number)),
  addAtOnce: (key, times) => atOnce(times, () => ns.add(key)),
  async sellAll(key) {
    while ((await sell(key, 1n)).held);
  },

  // Leases and locks.
  lease: async () => (saved.lease = await ns.lease(LEASE_TTL)),
  putLeased: (key, value) => ns.put(key, value, { lease: saved.lease }),
  revoke: () => saved.lease.revoke(),
  lockBriefly: async (key, value) => (saved.lock = await ns.lock(key, { value, ttl: LEASE_TTL })),
  queue: (key, value) => void (saved.queued = ns.lock(key, { value, ttl: LOCK_TTL })),
  async granted() {
    const earlier = saved.lock;
    saved.lock = await saved.queued;
    assert.ok(saved.lock.token > earlier.token && earlier.lease.lost && !saved.lock.lease.lost);
  },
  async awaitLockLost() {
    if (!saved.lock.signal.aborted) await once(saved.lock.signal, "abort");
    assert.ok(saved.lock.lease.lost);
  },
  unlock: () => saved.lock.release(),

  // Watches and conflicts.
  async watch(prefix) {
    saved.watch = await ns.watch({ prefix, present: true });
    saved.events = saved.watch[Symbol.asyncIterator]();
  },
  mirror: async (prefix) => (saved.mirror = await ns.mirror(prefix)),
  followConflicts: () => (saved.conflicts = ns.followConflicts()),
  putBack: async (key) => ns.putBack((await ns.conflicts({ key }))[0]),
  dismiss: async (key) => ns.dismiss((await ns.conflicts({ key }))[0]),
};

/** The commands that answer with their result. Any other command is a method of the namespace. */
const questions = {
  // Plain keys.
  get: async (key) => valueOf((saved.read = await ns.get(key))),
  getMarked: async (key) => valueOf(await ns.get(key, { revision: saved.revision })),
  getFresh: async (key, level) => valueOf(await ns.tuned({ freshness: `${level}` }).get(key)),
  async isCurrent(level) {
    const tuned = ns.tuned({ freshness: `${level}` === "30s" ? 30_000 : `${level}` });
    await tuned.get("none");
    return tuned.age === 0;
  },
  async getJson(key) {
    const value = (await ns.getJson(key)) ?? null;
    return value === null ? null : JSON.stringify(value);
  },
  append: (key, suffix) => ns.update(key, (entry) => `${entry?.text ?? ""}${suffix}`),
  expire: (key, ms) => ns.expire(key, Number(ms) || "never"),
  scan: (prefix, ...words) => ns.scan({ prefix, typed: false, ...listOptions(words) }),
  folder: (prefix, ...words) => ns.scan({ prefix, typed: false, folders: true, ...listOptions(words) }),
  count: (prefix) => ns.count({ prefix, typed: false }),

  // Counters and maps.
  add: (key, amount) => ns.add(key, BigInt(amount)),
  addToField: (key, field, amount) => ns.add(key, BigInt(amount), { field }),
  addOnce: (key, id, amount) => ns.add(key, BigInt(amount), { id }),
  async window(key) {
    const { count, endsMs } = await ns.addInWindow(key, 3_600_000);
    assert.ok(Math.abs(endsMs - Date.now() - 3_600_000) < 600_000);
    return count;
  },
  async sell(key, amount) {
    const sale = await sell(key, BigInt(amount));
    return [sale.held, sale.results[0].entry.value];
  },
  field: async (key, field) => valueOf(await ns.field(key, field)),

  // Leases and locks.
  isLeaseLost: () => saved.lease.lost,
  isLockLost: () => saved.lock.lost,
  tryLock: async (key, value) => Boolean((saved.lock = await ns.lock(key, { value, ttl: LOCK_TTL, wait: 0 }))),
  putIfHeld: async (key, value) => (await ns.transaction([{ holds: saved.lock }], [{ put: { key, value } }])).held,
  holder: async (key) => valueOf(await ns.lockHolder(key)),

  // Watches and conflicts.
  async next() {
    const { kind, entry } = (await saved.events.next()).value;
    return entry ? [kind, entry] : kind;
  },
  mirrored: (...keys) => keys.map((key) => valueOf(saved.mirror.get(key))),
  nextConflict: async () => (await saved.conflicts.next()).value.key,
  losers: async () => (await ns.conflicts()).map(({ loser }) => loser.entry.value),
};

const valueOf = (entry) => entry?.value ?? null;
const atOnce = (times, call) => Promise.all(Array.from({ length: Number(times) }, call));

/** Moves an amount from a counter to the counter "sold", if there is enough. */
function sell(key, amount) {
  const steps = [{ add: { key, amount: -amount } }, { add: { key: "sold", amount } }];
  return ns.transaction([{ at_least: { key, number: amount } }], steps, [{ get_counter: { key } }]);
}

function listOptions(words) {
  const options = { page: 2 };
  for (const word of words) {
    const [option, value = true] = `${word}`.split("=");
    options[option] = option === "limit" ? Number(value) : value;
  }
  return options;
}

async function shown(result) {
  if (result?.type === "folder") return shown(result.key);
  if (result instanceof Entry) return `${await shown(result.name ?? result.key)}=${await shown(result.value)}`;
  if (typeof result === "string" || result instanceof Uint8Array) {
    return Buffer.from(result).toString("latin1").replace(/[^\w./-]/g, (c) => `%${Buffer.from(c, "latin1").toString("hex")}`);
  }
  if (!(result instanceof Object)) return result === null ? "none" : `${result ?? "ok"}`;

  const words = [];
  for await (const item of result) words.push(await shown(item));
  return words.join(" ") || "empty";
}

for await (const line of readline.createInterface(process.stdin)) {
  const [word, ...rest] = line.split(" ");
  const command = word.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const args = rest.map((text) => Buffer.from(unescape(text), "latin1"));

  try {
    const result = await (actions[command] ?? questions[command] ?? ns[command]).apply(ns, args);
    console.log(command in actions ? "ok" : await shown(result));
  } catch (error) {
    if (!(error instanceof DuetError)) throw error;
    console.log(error.code === "locked" ? "false" : `error ${error.code}: ${JSON.stringify(error.message)}`);
  }
}
