import { Deferred, batchResult, deferredWriteOf } from "./batch.js";
import { Entry, bytes, checked, conflictOf, data, encodeJson, entryOf, span, text } from "./encoding.js";
import { ignoring, isPassing } from "./error.js";
import { Lease, Lock } from "./lease.js";
import { pause } from "./transport.js";
import { Watch } from "./watch.js";

/** @import { BatchResult, Condition, DeferredWrite, Step } from "./batch.js" */
/** @import { Conflict, Data, Query, Row } from "./encoding.js" */
/** @import { LockOptions } from "./lease.js" */
/** @import { Session } from "./session.js" */
/** @import { Request, Transport } from "./transport.js" */

/** The time between two requests for new conflicts, in milliseconds. */
const CONFLICT_POLL = 500;
/** The ids that a follower remembers. Two members may have different lists of 1,000 for a moment. */
const KNOWN_CONFLICTS = 2000;

/**
 * Returns the headers of a conditional write.
 * @param {string} [ifVersion]
 * @param {boolean} [ifAbsent]
 */
const preconditions = (ifVersion, ifAbsent) => ({ "if-match": ifVersion !== undefined && `"${ifVersion}"`, "if-none-match": ifAbsent && "*" });

/** @param {string} ticket */
function ticketPath(ticket) {
  if (!/^\d+-\d+$/.test(ticket)) throw new TypeError("a ticket is a node and a number, such as 3-17");
  return `deferred/${ticket}`;
}

/** @typedef {{ revision?: bigint, local?: boolean }} Read */
/** @typedef {Read & { deferred?: boolean }} ReadOne `deferred` reads the copy of one node, together with the writes that wait there. */
/** @typedef {{ prefix?: Data, from?: Data, to?: Data }} Range */
/** @typedef {{ keysOnly?: boolean, page?: number }} Paging */
/** @typedef {{ freshness?: number | "default" | "quorum" | "if-possible", copies?: number }} Tuning A number is the greatest age. */

/** The data of a namespace. It reads its own writes, through every node and in both modes. */
export class Namespace {
  #transport;
  #path;
  #session;
  #tuning;
  #age = 0;

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {Session} session
   * @param {Tuning} tuning
   */
  constructor(transport, path, session, tuning = {}) {
    this.#tuning = tuning;
    this.#transport = transport;
    this.#path = path;
    this.#session = session;
  }

  /** The session as text, for a cookie or another process. */
  get session() {
    return this.#session.tokens.join();
  }

  /**
   * Returns a handle that continues the session of a text. This handle keeps its own.
   * @param {string} session
   */
  resume(session) {
    return new Namespace(this.#transport, this.#path, this.#session.separate(session), this.#tuning);
  }

  /**
   * Returns a handle in the same session whose reads are so fresh, and whose eventual writes wait for so many members.
   * @param {Tuning} tuning
   */
  tuned(tuning = {}) {
    return new Namespace(this.#transport, this.#path, this.#session, checked(tuning, "freshness", "copies"));
  }

  /** The greatest age of this handle's answers so far: 0 if all were current, and `Infinity` if one age was unknown. */
  get age() {
    return this.#age;
  }

  /**
   * Reads a key. If it still has the version of `known`, its value is not transferred again.
   * @param {Data} key
   * @param {ReadOne & { known?: Entry | null }} options
   * @returns {Promise<Entry | null>}
   */
  async get(key, { known, ...options } = {}) {
    const headers = { "if-none-match": known ? `"${known.version}"` : undefined };
    const answer = await this.#send("GET", "keys/", { key, ...options }, { headers }).catch(ignoring("not_found"));
    return answer && (known && answer.status === 304 ? known : entryOf(key, answer));
  }

  /**
   * Writes a value, and returns its version. If a condition fails, it throws `compare_failed`.
   * @param {Data} key
   * @param {Data} value
   * @param {{ ttl?: number | "keep", lease?: Lease, ifVersion?: string, ifAbsent?: boolean }} options
   */
  async put(key, value, options = {}) {
    const { ttl, lease, ifVersion, ifAbsent } = checked(options, "ttl", "lease", "ifVersion", "ifAbsent");
    const headers = preconditions(ifVersion, ifAbsent);
    return entryOf(key, await this.#send("PUT", "keys/", { key, ttl: span(ttl), lease: lease?.id }, { headers, body: bytes(value) })).version;
  }

  /**
   * Deletes a key of any type.
   * @param {Data} key
   * @param {{ ifVersion?: string }} options
   */
  async delete(key, options = {}) {
    const { ifVersion } = checked(options, "ifVersion");
    await this.#send("DELETE", "keys/", { key }, { headers: preconditions(ifVersion) });
  }

  /**
   * Sets the lifetime of a key of any type, and returns whether the key exists.
   * @param {Data} key
   * @param {number | "never"} ttl
   */
  async expire(key, ttl) {
    return (await this.#send("PATCH", "keys/", { key, ttl: span(ttl) }, { repeat: "never" }).catch(ignoring("not_found"))) !== null;
  }

  /**
   * Lists plain keys in order.
   * @param {Range & Read & Paging} options
   */
  scan(options = {}) {
    return this.#pages("keys", options);
  }

  /**
   * Lists counters, members and fields in order.
   * @param {Range & Read & Paging & { key?: Data }} options
   */
  elements(options = {}) {
    return this.#pages("elements", options);
  }

  /**
   * Lists the values of a key, the newest first. The generator returns whether earlier ones were compacted.
   * @param {Data} key
   */
  history(key) {
    return this.#pages("history/", { key });
  }

  /** Returns the present revision of a strong namespace. */
  async revision() {
    return BigInt((await this.#json("GET", "revision", {})).revision);
  }

  /**
   * Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes.
   * @param {Data} key
   * @param {number | bigint} amount
   * @param {{ field?: Data, ttl?: number, id?: Data }} options
   */
  async add(key, amount = 1, options = {}) {
    const { field, ttl, id } = checked(options, "field", "ttl", "id");
    const repeat = id === undefined ? "numbered" : "idempotent";
    const path = field === undefined ? "counters/" : "maps/";
    return BigInt(text((await this.#send("POST", path, { key, field, id, ttl: span(ttl) }, { body: String(amount), repeat })).body));
  }

  /**
   * Counts an event of a time window, as a rate limiter does. The first event begins the window.
   * @param {Data} key
   * @param {number} window
   * @param {number | bigint} amount
   */
  async addInWindow(key, window, amount = 1) {
    const sum = entryOf(key, await this.#send("POST", "counters/", { key, window: span(window) }, { body: String(amount) }));
    return { count: BigInt(sum.text), endsMs: Number(sum.expiresMs) };
  }

  /**
   * Reads a counter. An absent one is `null`.
   * @param {Data} key
   * @param {ReadOne} options
   */
  async counter(key, options = {}) {
    const found = await this.#element("counters/", key, options);
    return found && BigInt(found.text);
  }

  /**
   * @param {Data} key
   * @param {number | bigint} number
   * @param {{ ttl?: number }} options
   */
  async setCounter(key, number, options = {}) {
    const { ttl } = checked(options, "ttl");
    await this.#send("PUT", "counters/", { key, ttl: span(ttl) }, { body: String(number) });
  }

  /**
   * Adds a member to a set, and returns whether it is new.
   * @param {Data} key
   * @param {Data} member
   * @param {{ ttl?: number }} options
   * @returns {Promise<boolean>}
   */
  async addMember(key, member, options = {}) {
    const { ttl } = checked(options, "ttl");
    return (await this.#json("POST", "sets/", { key, member, ttl: span(ttl) })).new;
  }

  /**
   * Removes a member, and returns whether the set had it.
   * @param {Data} key
   * @param {Data} member
   * @returns {Promise<boolean>}
   */
  async removeMember(key, member) {
    return (await this.#json("DELETE", "sets/", { key, member })).removed;
  }

  /**
   * @param {Data} key
   * @param {Data} member
   * @param {ReadOne} options
   */
  async hasMember(key, member, options = {}) {
    return (await this.#element("sets/", key, { member: bytes(member), ...options })) !== null;
  }

  /**
   * @param {Data} key
   * @param {Read} options
   * @returns {AsyncGenerator<Data>}
   */
  async *members(key, options = {}) {
    for await (const { name = "" } of this.#pages("sets/", { key, ...options })) yield name;
  }

  /**
   * @param {Data} key
   * @returns {Promise<number>}
   */
  async countMembers(key) {
    return (await this.#json("GET", "sets/", { key, size: true })).size;
  }

  /**
   * @param {Data} key
   * @param {Data} field
   * @param {Data} value
   * @param {{ ttl?: number }} options
   */
  async setField(key, field, value, options = {}) {
    const { ttl } = checked(options, "ttl");
    await this.#send("PUT", "maps/", { key, field, ttl: span(ttl) }, { body: bytes(value) });
  }

  /**
   * @param {Data} key
   * @param {Data} field
   * @param {ReadOne} options
   */
  field(key, field, options = {}) {
    return this.#element("maps/", key, { field: bytes(field), ...options });
  }

  /**
   * Removes a field, and returns whether the map had it.
   * @param {Data} key
   * @param {Data} field
   * @returns {Promise<boolean>}
   */
  async removeField(key, field) {
    return (await this.#json("DELETE", "maps/", { key, field })).removed;
  }

  /**
   * @param {Data} key
   * @param {Read} options
   */
  fields(key, options = {}) {
    return this.#pages("maps/", { key, ...options });
  }

  /**
   * @param {Data} key
   * @returns {Promise<number>}
   */
  async countFields(key) {
    return (await this.#json("GET", "maps/", { key, size: true })).size;
  }

  /**
   * Runs steps in one request. In a strong namespace, they are atomic.
   * @param {Step[]} steps
   */
  batch(steps) {
    return this.transaction([], steps);
  }

  /**
   * Runs one of two lists of steps, atomically. It needs a strong namespace.
   * @param {Condition[]} conditions
   * @param {Step[]} then
   * @param {Step[]} otherwise
   */
  async transaction(conditions, then, otherwise = []) {
    return batchResult(await this.#json("POST", "batch", {}, encodeJson({ if: conditions, then, else: otherwise })));
  }

  /**
   * Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.
   * If the steps would be deferred, but a condition fails on the data of that node, it throws `compare_failed`.
   * @param {Step[]} steps
   * @param {{ conditions?: Condition[] }} options
   * @returns {Promise<BatchResult | Deferred>}
   */
  async runOrDefer(steps, options = {}) {
    const { conditions = [] } = checked(options, "conditions");
    const answer = await this.#json("POST", "batch", { defer: true }, encodeJson({ if: conditions, then: steps }));
    return "deferred" in answer ? new Deferred(answer.deferred) : batchResult(answer);
  }

  /**
   * Lists the writes that wait or were refused, on all nodes. The writes of the `silent` nodes are missing.
   * @param {{ refused?: boolean }} options `refused` leaves out the writes that wait.
   * @returns {Promise<{ writes: DeferredWrite[], silent: number[] }>}
   */
  async deferredWrites(options = {}) {
    const { refused } = checked(options, "refused");
    const writes = [];
    const silent = new Set();
    for (let cursor = null; ; ) {
      /** @type {{ writes: unknown[], next: string | null, silent: number[] }} */
      const page = await this.#json("GET", "deferred", { refused, cursor });
      writes.push(...page.writes.map(deferredWriteOf));
      for (const node of page.silent) silent.add(node);
      if ((cursor = page.next) === null) return { writes, silent: [...silent] };
    }
  }

  /**
   * Returns the write of a ticket, or `null` if it has run or was dismissed.
   * @param {string} ticket
   */
  async deferredWrite(ticket) {
    return this.#json("GET", ticketPath(ticket), {}).then(deferredWriteOf, ignoring("not_found"));
  }

  /**
   * Runs a refused write on the present values, and dismisses it. If a condition fails, it throws `compare_failed`.
   * @param {string} ticket
   */
  async runAgain(ticket) {
    await this.#send("POST", ticketPath(ticket), { copies: null }, { repeat: "never" });
  }

  /**
   * Removes a refused write from the list.
   * @param {string} ticket
   */
  async dismissDeferred(ticket) {
    await this.#send("DELETE", ticketPath(ticket), { copies: null }, { repeat: "always" });
  }

  /**
   * Lists the writes that have lost a conflict, the oldest first. If the list is `full`, older ones may have been dropped.
   * @param {Range & { key?: Data }} keys
   * @returns {Promise<Conflict[] & { full: boolean }>}
   */
  async conflicts(keys = {}) {
    const { conflicts, full = false } = await this.#json("GET", "conflicts", keys);
    return Object.defineProperty(conflicts.map(conflictOf), "full", { value: full });
  }

  /**
   * Lists the conflicts, and then waits for new ones until the `signal`, also while the cluster cannot be reached.
   * @param {Range & { key?: Data, signal?: AbortSignal }} options
   * @returns {AsyncGenerator<Conflict, void>}
   */
  async *followConflicts({ signal, ...keys } = {}) {
    /** @type {Set<string>} */
    const known = new Set();
    /** @type {string | undefined} */
    let tag;
    for (; !signal?.aborted; await pause(CONFLICT_POLL)) {
      const request = this.#send("GET", "conflicts", keys, { headers: { "if-none-match": tag } });
      const answer = await request.catch((error) => (isPassing(error) ? null : Promise.reject(error)));
      if (answer?.status !== 200) continue;
      tag = answer.headers.get("etag") ?? undefined;
      for (const conflict of JSON.parse(text(answer.body)).conflicts) {
        if (!known.has(conflict.id)) yield conflictOf(conflict);
        known.add(conflict.id);
      }
      for (const id of [...known].slice(0, -KNOWN_CONFLICTS)) known.delete(id);
    }
  }

  /**
   * Writes the loser again, and returns its version. Unless the key has the winner or the given state, it throws `compare_failed`.
   * @param {Conflict} conflict
   * @param {{ ifVersion?: string, ifAbsent?: boolean }} options
   */
  async putBack({ key, id }, options = {}) {
    const { ifVersion, ifAbsent } = checked(options, "ifVersion", "ifAbsent");
    const headers = preconditions(ifVersion, ifAbsent);
    return entryOf(key, await this.#send("POST", "conflicts/", { key, conflict: id }, { headers, repeat: "never" })).version;
  }

  /**
   * Removes a conflict from the list.
   * @param {Conflict} conflict
   */
  async dismiss({ key, id }) {
    await this.#send("DELETE", "conflicts/", { key, conflict: id, copies: null }, { repeat: "always" }).catch(ignoring("not_found"));
  }

  /**
   * Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch.
   * @param {Range & { key?: Data, present?: boolean, previous?: boolean, after?: string }} options
   */
  watch({ after, ...query } = {}) {
    return new Watch(this.#transport, { method: "GET", path: `${this.#path}/watch`, query, session: this.#session }, after).start();
  }

  /**
   * Creates a lease that is renewed until it is revoked. It needs a strong namespace.
   * @param {number} ttl
   */
  lease(ttl) {
    return Lease.grant(this.#transport, this.#path, ttl);
  }

  /**
   * Waits for a lock. After `wait`, it throws `locked`. It needs a strong namespace.
   * @param {Data} name
   * @param {LockOptions} options
   */
  lock(name, options = {}) {
    return Lock.acquire(this.#transport, this.#path, name, checked(options, "value", "ttl", "wait"));
  }

  /** @param {Data} name */
  async lockHolder(name) {
    const holder = await this.#json("GET", "locks/", { key: name }).catch(ignoring("not_found"));
    return holder ? { token: BigInt(holder.token), value: data(holder.value) } : null;
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {Query} query
   * @param {Partial<Request>} more
   */
  #send(method, path, query, more = {}) {
    const repeat = method === "GET" ? "always" : "numbered";
    const reads = path === "batch" || (method === "GET" && /^(keys|elements|counters|sets|maps)/.test(path));
    const tuning = { freshness: reads ? span(this.#tuning.freshness) : null, copies: method === "GET" ? null : this.#tuning.copies };
    /** @type {Request["onAnswer"]} */
    const onAnswer = ({ headers }) => (this.#age = Math.max(this.#age, Number(headers.get("duet-age-ms")?.replace("unknown", "Infinity") ?? 0)));
    return this.#transport.send({ method, path: `${this.#path}/${path}`, query: { ...tuning, ...query }, session: this.#session, repeat, onAnswer, ...more });
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {Query} query
   * @param {string} [body]
   */
  async #json(method, path, query, body) {
    return JSON.parse(text((await this.#send(method, path, query, { body })).body));
  }

  /**
   * @param {string} path
   * @param {Data} key
   * @param {Query} query
   */
  #element(path, key, query) {
    return this.#send("GET", path, { key, ...query }).then((answer) => entryOf(key, answer), ignoring("not_found"));
  }

  /**
   * @param {string} path
   * @param {Query & Paging} options
   * @returns {AsyncGenerator<Entry, boolean>}
   */
  async *#pages(path, { keysOnly, page, ...query }) {
    for (let cursor = null; ; ) {
      /** @type {{ entries: Row[], next: string | null, compacted?: boolean }} */
      const found = await this.#json("GET", path, { ...query, keys_only: keysOnly, limit: page, cursor });
      yield* found.entries.map((row) => new Entry(row));
      if ((cursor = found.next) === null) return found.compacted ?? false;
    }
  }
}
