// Runs one job of `make bench NAME=wide` with Duet's package or with ioredis, and prints the sample as JSON.
//
//     load.mjs PACKAGE URL JOB
//
// `src/wide/job.rs` describes the job and the sample, and `src/wide/load.rs` the operations.

import { randomBytes } from "node:crypto";
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

const LEASE_MS = 60_000;

const [packagePath, url, text] = process.argv.slice(2);
const job = JSON.parse(text);
const { name, prefix } = job;
const value = randomBytes(job.value_bytes).toString("hex").slice(0, job.value_bytes);

/** Returns the operations of Duet's package. Each takes the key of its turn. */
async function duetOperations() {
  const { Client } = await import(pathToFileURL(packagePath).href);
  const namespace = new Client(url).namespace(job.namespace);
  let lastingWatch;
  return {
    put: (key) => namespace.put(key, value),
    get: (key) => namespace.get(key),
    delete: (key) => namespace.delete(key),
    update: (key) => namespace.update(key, () => String(process.hrtime.bigint())),
    async watched_put(key) {
      lastingWatch ??= await namespace.watch({ prefix });
      await namespace.put(key, value);
      await lastingWatch.next();
    },

    first: () => length(namespace.scan({ prefix, limit: 1 })),
    scan: () => length(namespace.scan({ prefix })),
    count: () => namespace.count({ prefix }),
    async replay() {
      const watch = await namespace.watch({ prefix, after: job.history_start.cursor });
      const changes = await length(watch, job.size);
      watch.close();
      return changes;
    },

    lock: async () => (await namespace.lock(name)).release(),
    lease: async () => (await namespace.lease(LEASE_MS)).revoke(),

    add: (key) => namespace.add(key),
    add_member: (key) => namespace.addMember(name, key),
    set_size: () => namespace.countMembers(name),
    set_field: (key) => namespace.setField(name, key, value),
  };
}

function redisOperations() {
  // Only `require` searches NODE_PATH.
  const { Redis } = createRequire(import.meta.url)("ioredis");
  // Calls that begin together then share a packet, which only delays a single client.
  const redis = new Redis(url, { enableAutoPipelining: job.clients > 1 });
  return {
    put: (key) => redis.set(key, value),
    get: (key) => redis.get(key),
    add: (key) => redis.incr(key),
    add_member: (key) => redis.sadd(name, key),
    set_size: () => redis.scard(name),
    set_field: (key) => redis.hset(name, key, value),
  };
}

/** Returns the number of entries in a list, but reads at most `limit` of them. */
async function length(list, limit = Infinity) {
  const entries = list[Symbol.asyncIterator]();
  let count = 0;
  while (count < limit && !(await entries.next()).done) count += 1;
  return count;
}

/** Yields the key of each turn of one client. */
function* keysOf(client) {
  // JavaScript has no random numbers with a seed. This is the generator of Park and Miller.
  const MODULUS = 2 ** 31 - 1;
  let random = 1 + ((job.seed + client * 104_729) % (MODULUS - 1));
  for (let turn = 0; ; turn += 1) {
    random = (random * 48_271) % MODULUS;
    const number = job.first_new_key === null ? random % job.size : job.first_new_key + turn * job.clients + client;
    yield prefix + String(number).padStart(15, "0");
  }
}

/** Compares the result of a step with the number of records that the step must find. */
function check({ op, expected }, result) {
  if (expected === null) return;
  const found = typeof result === "number" ? result : Number(result !== null);
  if (found !== expected) throw new Error(`${op} found ${found} records instead of ${expected}`);
}

/** Runs the warm-up or the measurement. Every client takes at least one turn. */
async function runPhase(operations, clients, seconds) {
  const began = performance.now();
  const processorBefore = process.cpuUsage();
  const end = began + seconds * 1000;

  let turns = 0;
  async function runClient(keys) {
    do {
      const key = keys.next().value;
      for (const step of job.steps) check(step, await operations[step.op](key));
      turns += 1;
    } while (performance.now() < end);
  }
  await Promise.all(clients.map(runClient));

  const { user, system } = process.cpuUsage(processorBefore);
  return { turns, seconds: (performance.now() - began) / 1000, client_processor_seconds: (user + system) / 1e6 };
}

// The table shows the first line of a failure, and Node.js begins its own report with a path.
process.on("uncaughtExceptionMonitor", (error) => console.error(String(error)));

const operations = url.startsWith("redis:") ? redisOperations() : await duetOperations();
const clients = Array.from({ length: job.clients }, (_, client) => keysOf(client));
if (job.warm_up_seconds !== null) await runPhase(operations, clients, job.warm_up_seconds);
const sample = await runPhase(operations, clients, job.seconds);

// Open connections and watches would keep the process alive.
process.stdout.write(JSON.stringify(sample), () => process.exit());
