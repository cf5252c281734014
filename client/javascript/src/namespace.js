import * as check from "./arguments.js";
import { Deferred, batchResult, deferredWriteOf } from "./batch.js";
import { conflictOf, data, documentOf, encodeValue, entryOf, text, toByteString, versionOf } from "./encoding.js";
import { DuetError, ignoring, isPassing, timedOut } from "./error.js";
import { Lease } from "./lease.js";
import { Lock } from "./lock.js";
import { Mirror } from "./mirror.js";
import { CALL, KEYS, PAGING, PRECONDITIONS, RANGE, READ, TUNING, WRITE } from "./options.js";
import { Requests } from "./requests.js";
import { SharedGets, SharedPuts } from "./sharing.js";
import { CheckedBatch } from "./steps.js";
import { EXPIRED, backoff, pause, until } from "./waiting.js";
import { Watch } from "./watch.js";

/** @import { BatchResult, Condition, DeferredWrite, Fate, Step } from "./batch.js" */
/** @import { Conflict, Data, Entry } from "./encoding.js" */
/** @import { LockOptions } from "./lock.js" */
/** @import { CallOptions, Keys, Paging, Preconditions, Range, Read, Tuning, Write } from "./options.js" */
/** @import { Arguments } from "./requests.js" */

/** The time between two requests for new conflicts, in milliseconds. */
const CONFLICT_POLL = 500;
/** The ids that a follower remembers. Two members may have different lists of 1,000 for a moment. */
const KNOWN_CONFLICTS = 2000;

/** @typedef {CallOptions & Preconditions & { ttl?: number | "keep", lease?: Lease | string }} Put */
const PUT = { ...CALL, ...PRECONDITIONS, ttl: check.time("keep", "never"), lease: check.lease };

/**
 * @typedef {object} Listing
 * @property {boolean} [keysOnly]
 * @property {boolean} [reverse] Begins with the last key.
 * @property {Data} [after] Begins after this key, in the direction of the list.
 * @property {boolean} [folders] Joins the keys with a further `/` after the prefix into entries of the type `folder`.
 */
/** The time for which one request waits for news. */
const LONGEST_WAIT = 10_000;
const LISTING = { typed: check.flag, keysOnly: check.flag, reverse: check.flag, after: check.key, folders: check.flag };

const checkEntry = check.that("an Entry", (given) => typeof given.version === "string" && given.value instanceof Uint8Array);
const checkTicket = check.matching("a node and a number, such as 3-17", /^\d+-\d+$/);
const checkSession = check.matching("the text of a session", /^[\s!-~]*$/);

/** The data of a namespace. It reads its own writes, through every node and in both modes. */
export class Namespace {
  #requests;
  #gets;
  #puts;

  /** @param {Requests} requests */
  constructor(requests) {
    this.#requests = requests;
    this.#gets = new SharedGets(requests, (key, deadline) => this.#entry("keys/", { key, deadline }));
    this.#puts = new SharedPuts(requests, ({ value, ...args }, deadline) => this.#put({ ...args, deadline }, value));
  }

  /** The session as text, for a cookie or another process. */
  get session() {
    return this.#requests.session.text;
  }

  /**
   * Returns a handle with a session of its own, such as for one visitor. It shares the connections, and needs no request.
   * @param {string | null} [session] The text of a session to continue.
   */
  newSession(session) {
    const { transport, tuning } = this.#requests;
    const separate = this.#requests.session.separate(checkSession(session ?? "", "the session"));
    return new Namespace(new Requests(transport, separate, tuning));
  }

  /**
   * Returns a handle that continues the session of a text. This handle keeps its own.
   * @param {string} session
   */
  resume(session) {
    return this.newSession(session);
  }

  /**
   * Returns a handle in the same session whose reads are so fresh, and whose eventual writes wait for so many replicas.
   * A setting that is not given stays as in this handle.
   * @param {Tuning} tuning
   */
  tuned(tuning = {}) {
    const { transport, session } = this.#requests;
    return new Namespace(new Requests(transport, session, { ...this.#requests.tuning, ...check.options(tuning, TUNING) }));
  }

  /** The greatest age of this handle's answers so far: 0 if all were current, and `Infinity` if one age was unknown. */
  get age() {
    return this.#requests.age;
  }

  /**
   * Reads a key. If it still has the version of `known`, its value is not transferred again.
   * @param {Data} key
   * @param {Read & { known?: Entry | null }} options
   * @returns {Promise<Entry | null>}
   */
  async get(key, options = {}) {
    const { known, ...args } = keyed(key, options, { ...READ, known: checkEntry });
    // A node refuses the get of an empty key, but in a batch it would find the key absent.
    const mayShare = args.key.length > 0 && Object.values(options).every((option) => option === undefined);
    if (mayShare) return this.#gets.get(args.key);

    // All keys of a transaction have the same version.
    if (!known || toByteString(known.key) !== toByteString(args.key)) return this.#entry("keys/", args);

    // An empty value may come from a list of keys only.
    const isEmpty = known.value.length === 0;
    const headers = { "if-none-match": !isEmpty && `"${known.version}"` };
    const answer = await this.#requests.read("keys/", args, { headers }).catch(ignoring("not_found"));
    if (!answer) return null;

    const entry = entryOf(args.key, answer);
    const isStillEmpty = isEmpty && entry.value.length === 0 && entry.version === known.version;
    return answer.status === 304 || isStillEmpty ? known : entry;
  }

  /**
   * Reads a JSON value. An absent key is `null`.
   * @param {Data} key
   * @param {Read} options
   * @returns {Promise<any>}
   */
  async getJson(key, options = {}) {
    const entry = await this.get(key, options);
    return entry && entry.json();
  }

  /**
   * Writes a value, and returns its version. If a condition fails, it throws `compare_failed`.
   * @param {Data} key
   * @param {Data} value
   * @param {Put} options
   */
  async put(key, value, options = {}) {
    const args = keyed(key, options, PUT);
    const body = check.value(value);
    const isPlain = Object.entries(options).every(([name, given]) => given === undefined || (name === "ttl" && given !== "keep"));
    return isPlain ? this.#puts.put({ key: args.key, value: body, ttl: args.ttl }) : this.#put(args, body);
  }

  /**
   * @param {Arguments & { key: Data }} args
   * @param {Data} body
   */
  async #put(args, body) {
    return versionOf(await this.#requests.write("PUT", "keys/", args, { body }));
  }

  /**
   * Writes a value as JSON, and returns its version.
   * @param {Data} key
   * @param {unknown} value
   * @param {Put} options
   */
  async putJson(key, value, options = {}) {
    return this.put(key, encodeValue(value), options);
  }

  /**
   * Replaces a value by the result of a function, atomically, and returns that result. It needs a strong namespace.
   * If another client writes in between, the function runs again, until the timeout.
   * @template {Data | null} T
   * @param {Data} key
   * @param {(entry: Entry | null) => T | Promise<T>} change Returns the new value, or `null` to delete the key.
   * @param {Write} options Without a `ttl`, the key keeps its TTL or its lease.
   * @returns {Promise<T>}
   */
  async update(key, change, options = {}) {
    check.callback(change, "the change");
    const { ttl, ...call } = keyed(key, options, WRITE);
    const args = { ...call, deadline: this.#requests.transport.deadline(call) };

    for (let round = 0; ; round++) {
      const entry = await this.#entry("keys/", { ...args, freshness: undefined });
      const value = await until(Promise.resolve(change(entry)), args.deadline, args.signal);
      if (value === EXPIRED) throw timedOut("the function of an update");

      try {
        await this.#replace(entry, value, ttl, args);
        return value;
      } catch (error) {
        const delay = backoff(round);
        const hasLostRace = error instanceof DuetError && error.code === "compare_failed";
        if (!hasLostRace || performance.now() + delay >= args.deadline) throw error;
        await pause(delay, args.signal);
      }
    }
  }

  /**
   * Works like `update`, with JSON values. `null` stands for an absent key.
   * @template T
   * @param {Data} key
   * @param {(value: any) => T | Promise<T>} change
   * @param {Write} options
   * @returns {Promise<T>}
   */
  async updateJson(key, change, options = {}) {
    check.callback(change, "the change");
    /** @type {any} */
    let value;
    /** @param {Entry | null} entry */
    const changeText = async (entry) => {
      value = await change(entry && exact(entry.json()));
      return value === null ? null : encodeValue(value);
    };

    await this.update(key, changeText, options);
    return value;
  }

  /**
   * Deletes a key of any type.
   * @param {Data} key
   * @param {CallOptions & { ifVersion?: string }} options
   */
  async delete(key, options = {}) {
    await this.#requests.write("DELETE", "keys/", keyed(key, options, { ...CALL, ifVersion: check.version }));
  }

  /**
   * Sets the TTL of a key of any type, and returns whether the key exists.
   * @param {Data} key
   * @param {number | "never"} ttl
   * @param {CallOptions} options
   */
  async expire(key, ttl, options = {}) {
    const args = { ...keyed(key, options, CALL), ttl: WRITE.ttl(ttl, "the TTL") };
    return (await this.#requests.write("PATCH", "keys/", args, { repeat: "never" }).catch(ignoring("not_found"))) !== null;
  }

  /**
   * Lists keys in order. Unless `typed` is false, each counter, set and map is listed with its first element.
   * @param {Range & Read & Paging & Listing & { typed?: boolean }} options
   */
  scan(options = {}) {
    return this.#requests.list("keys", { typed: true, ...check.options(options, { ...RANGE, ...READ, ...PAGING, ...LISTING }) });
  }

  /**
   * Counts keys, without transferring them. Unless `typed` is false, counters, sets and maps count, too.
   * @param {Range & Read & { typed?: boolean }} options
   */
  async count(options = {}) {
    const args = { typed: true, ...check.options(options, { ...RANGE, ...READ, typed: check.flag }) };
    const deadline = this.#requests.transport.deadline(args);
    let count = 0;
    let cursor = null;
    do {
      /** @type {{ count: number, next: string | null }} */
      const page = documentOf(await this.#requests.read("count", { ...args, deadline, cursor }));
      count += page.count;
      cursor = page.next;
    } while (cursor !== null);
    return count;
  }

  /**
   * Lists counters, members and fields in order.
   * @param {Keys & Read & Paging & { keysOnly?: boolean }} options
   */
  elements(options = {}) {
    return this.#requests.list("elements", check.options(options, { ...KEYS, ...READ, ...PAGING, keysOnly: check.flag }));
  }

  /**
   * Lists the values of a key, the newest first. The generator returns whether earlier ones were compacted.
   * @param {Data} key
   * @param {CallOptions & Paging} options
   */
  history(key, options = {}) {
    return this.#requests.list("history/", { ...keyed(key, options, { ...CALL, ...PAGING }), freshness: undefined });
  }

  /**
   * Returns the present revision of a strong namespace.
   * @param {CallOptions} options
   */
  async revision(options = {}) {
    return BigInt((await this.#document("revision", check.options(options, CALL))).revision);
  }

  /**
   * Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes.
   * @param {Data} key
   * @param {number | bigint} amount
   * @param {Write & { field?: Data, id?: Data }} options
   */
  async add(key, amount = 1, options = {}) {
    const args = keyed(key, options, { ...WRITE, field: check.key, id: check.key });
    const answer = await this.#requests.write("POST", args.field === undefined ? "counters/" : "maps/", args, {
      body: check.integer(amount, "the amount"),
      repeat: args.id === undefined ? "numbered" : "idempotent",
      effect: { keys: [args.key], additions: [args.key], commutes: args.ttl === undefined },
    });
    return BigInt(text(answer.body));
  }

  /**
   * Counts an event of a time window, as a rate limiter does. The first event begins the window.
   * @param {Data} key
   * @param {number} window
   * @param {number | bigint} amount
   * @param {CallOptions} options
   */
  async addInWindow(key, window, amount = 1, options = {}) {
    const args = { ...keyed(key, options, CALL), window: check.time()(window, "the window") };
    const sum = entryOf(key, await this.#requests.write("POST", "counters/", args, { body: check.integer(amount, "the amount") }));
    return { count: BigInt(sum.text), endsMs: Number(sum.expiresMs) };
  }

  /**
   * Reads a counter. An absent one is `null`.
   * @param {Data} key
   * @param {Read} options
   */
  async counter(key, options = {}) {
    const found = await this.#entry("counters/", keyed(key, options, READ));
    return found && BigInt(found.text);
  }

  /**
   * @param {Data} key
   * @param {number | bigint} number
   * @param {Write} options
   */
  async setCounter(key, number, options = {}) {
    await this.#requests.write("PUT", "counters/", keyed(key, options, WRITE), { body: check.integer(number, "the number") });
  }

  /**
   * Adds a member to a set, and returns whether it is new.
   * @param {Data} key
   * @param {Data} member
   * @param {Write} options
   * @returns {Promise<boolean>}
   */
  async addMember(key, member, options = {}) {
    const args = { ...keyed(key, options, WRITE), member: check.key(member, "the member") };
    return documentOf(await this.#requests.write("POST", "sets/", args)).new;
  }

  /**
   * Removes a member, and returns whether the set had it.
   * @param {Data} key
   * @param {Data} member
   * @param {CallOptions} options
   * @returns {Promise<boolean>}
   */
  async removeMember(key, member, options = {}) {
    const args = { ...keyed(key, options, CALL), member: check.key(member, "the member") };
    return documentOf(await this.#requests.write("DELETE", "sets/", args)).removed;
  }

  /**
   * @param {Data} key
   * @param {Data} member
   * @param {Read} options
   */
  async hasMember(key, member, options = {}) {
    const args = { ...keyed(key, options, READ), member: check.key(member, "the member") };
    return (await this.#entry("sets/", args)) !== null;
  }

  /**
   * @param {Data} key
   * @param {Read & Paging} options
   * @returns {AsyncGenerator<Data>}
   */
  async *members(key, options = {}) {
    for await (const { name = "" } of this.#requests.list("sets/", keyed(key, options, { ...READ, ...PAGING }))) yield name;
  }

  /**
   * @param {Data} key
   * @param {Read} options
   * @returns {Promise<number>}
   */
  async countMembers(key, options = {}) {
    return documentOf(await this.#requests.read("sets/", { ...keyed(key, options, READ), size: true })).size;
  }

  /**
   * @param {Data} key
   * @param {Data} field
   * @param {Data} value
   * @param {Write} options
   */
  async setField(key, field, value, options = {}) {
    const args = { ...keyed(key, options, WRITE), field: check.key(field, "the field") };
    await this.#requests.write("PUT", "maps/", args, { body: check.value(value) });
  }

  /**
   * @param {Data} key
   * @param {Data} field
   * @param {Read} options
   */
  async field(key, field, options = {}) {
    return this.#entry("maps/", { ...keyed(key, options, READ), field: check.key(field, "the field") });
  }

  /**
   * Removes a field, and returns whether the map had it.
   * @param {Data} key
   * @param {Data} field
   * @param {CallOptions} options
   * @returns {Promise<boolean>}
   */
  async removeField(key, field, options = {}) {
    const args = { ...keyed(key, options, CALL), field: check.key(field, "the field") };
    return documentOf(await this.#requests.write("DELETE", "maps/", args)).removed;
  }

  /**
   * @param {Data} key
   * @param {Read & Paging} options
   */
  fields(key, options = {}) {
    return this.#requests.list("maps/", keyed(key, options, { ...READ, ...PAGING }));
  }

  /**
   * @param {Data} key
   * @param {Read} options
   * @returns {Promise<number>}
   */
  async countFields(key, options = {}) {
    return documentOf(await this.#requests.read("maps/", { ...keyed(key, options, READ), size: true })).size;
  }

  /**
   * Runs steps in one request. In a strong namespace, they are atomic.
   * @param {Step[]} steps
   * @param {CallOptions} options
   */
  batch(steps, options = {}) {
    return this.transaction([], steps, [], options);
  }

  /**
   * Runs one of two lists of steps, atomically. It needs a strong namespace.
   * @param {Condition[]} conditions
   * @param {Step[]} then
   * @param {Step[]} otherwise
   * @param {CallOptions} options
   */
  async transaction(conditions, then, otherwise = [], options = {}) {
    const batch = new CheckedBatch(this.#requests.session, conditions, then, otherwise);
    return batchResult(await this.#requests.batch(batch, check.options(options, CALL)));
  }

  /**
   * Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.
   * The steps `otherwise` run instead if a condition fails, or if the deferred steps are refused. Without them, a condition that
   * fails on the data of a cut-off node throws `compare_failed`.
   * @param {Step[]} steps
   * @param {CallOptions & { conditions?: Condition[], otherwise?: Step[] }} options
   * @returns {Promise<BatchResult | Deferred>}
   */
  async runOrDefer(steps, options = {}) {
    const list = check.that("an array", Array.isArray);
    const { conditions = [], otherwise = [], ...call } = check.options(options, { ...CALL, conditions: list, otherwise: list });
    const batch = new CheckedBatch(this.#requests.session, conditions, steps, otherwise);
    const answer = await this.#requests.batch(batch, { ...call, defer: true });
    return "deferred" in answer ? new Deferred(answer.deferred) : batchResult(answer);
  }

  /**
   * Lists the writes that wait or were refused, on all nodes. The writes of the `silent` nodes are missing.
   * @param {CallOptions & { refused?: boolean }} options `refused` leaves out the writes that wait.
   * @returns {Promise<{ writes: DeferredWrite[], silent: number[] }>}
   */
  async deferredWrites(options = {}) {
    const args = check.options(options, { ...CALL, refused: check.flag });
    const deadline = this.#requests.transport.deadline(args);
    const writes = [];
    const silent = new Set();
    let cursor = null;
    do {
      /** @type {{ writes: unknown[], next: string | null, silent: number[] }} */
      const page = await this.#document("deferred", { ...args, deadline, cursor });
      writes.push(...page.writes.map(deferredWriteOf));
      for (const node of page.silent) silent.add(node);
      cursor = page.next;
    } while (cursor !== null);
    return { writes, silent: [...silent] };
  }

  /**
   * Returns the write of a ticket, or `null` if it has run or was dismissed.
   * @param {string} ticket
   * @param {CallOptions} options
   */
  async deferredWrite(ticket, options = {}) {
    return this.#document(ticketRoute(ticket), check.options(options, CALL)).then(deferredWriteOf, ignoring("not_found"));
  }

  /**
   * Returns what has become of a ticket. While its write waits, so does this call, for up to the time `wait`.
   * @param {string} ticket
   * @param {CallOptions & { wait?: number }} options
   * @returns {Promise<Fate>}
   */
  async fate(ticket, options = {}) {
    const { wait = 0, ...call } = check.options(options, { ...CALL, wait: check.wait });
    const until = performance.now() + wait;
    for (;;) {
      const { state, write } = await this.#awaitNews(ticketRoute(ticket, "tickets"), call, until - performance.now());
      if (state !== "waiting" || performance.now() >= until) return { state, write: write && deferredWriteOf(write) };
    }
  }

  /**
   * Follows the refused writes: first those that are listed, and then each new one. It outlasts outages, and ends with the signal.
   * @param {CallOptions} options
   * @returns {AsyncGenerator<DeferredWrite, never>}
   */
  async *refusals(options = {}) {
    const call = check.options(options, CALL);
    let since = null;
    for (;;) {
      /** @type {{ writes: unknown[], since: string } | undefined} */
      const page = await this.#awaitNews("refusals", { ...call, since }, Infinity).catch((error) => {
        if (!isPassing(error)) throw error;
      });
      since = page?.since || since;
      yield* page?.writes.map(deferredWriteOf) ?? [];
    }
  }

  /**
   * Sends a request that the node may hold.
   * @param {string} route
   * @param {CallOptions & { since?: string | null }} args
   * @param {number} wait
   */
  #awaitNews(route, args, wait) {
    const held = Math.ceil(Math.max(1, Math.min(wait, LONGEST_WAIT)));
    // An attempt gets a third of the timeout.
    const timeout = 3 * held + (args.timeout ?? this.#requests.transport.timeout);
    return this.#document(route, { ...args, timeout, wait: `${held}ms` });
  }

  /**
   * Runs a refused write on the present values, and dismisses it. If a condition fails, it throws `compare_failed`.
   * @param {string} ticket
   * @param {CallOptions & { conditions?: Condition[] }} options `conditions` must hold beside those of the write.
   */
  async runAgain(ticket, options = {}) {
    const { conditions = [], ...call } = check.options(options, { ...CALL, conditions: check.that("an array", Array.isArray) });
    const body = conditions.length > 0 ? new CheckedBatch(this.#requests.session, conditions, [], []).conditions : undefined;
    await this.#requests.send("POST", ticketRoute(ticket), call, { body });
  }

  /**
   * Removes a refused write from the list.
   * @param {string} ticket
   * @param {CallOptions} options
   */
  async dismissDeferred(ticket, options = {}) {
    await this.#requests.send("DELETE", ticketRoute(ticket), check.options(options, CALL), { repeat: "always" });
  }

  /**
   * Lists the writes that have lost a conflict, the oldest first. If the list is `full`, older ones may have been dropped.
   * @param {Keys & CallOptions} options
   * @returns {Promise<Conflict[] & { full: boolean }>}
   */
  async conflicts(options = {}) {
    const { conflicts, full = false } = await this.#document("conflicts", check.options(options, { ...KEYS, ...CALL }));
    return Object.defineProperty(conflicts.map(conflictOf), "full", { value: full });
  }

  /**
   * Lists the conflicts, and then waits for new ones until the `signal`, also while the cluster cannot be reached.
   * @param {Keys & { signal?: AbortSignal }} options
   * @returns {AsyncGenerator<Conflict, void>}
   */
  async *followConflicts(options = {}) {
    const args = check.options(options, { ...KEYS, signal: check.signal });
    /** @type {(error: unknown) => null} */
    const ignoreOutageOrAbort = (error) => {
      if (isPassing(error) || args.signal?.aborted) return null;
      throw error;
    };

    /** @type {Set<string>} */
    const known = new Set();
    /** @type {Record<string, string | undefined>} */
    const headers = {};
    while (!args.signal?.aborted) {
      const answer = await this.#requests.send("GET", "conflicts", args, { headers }).catch(ignoreOutageOrAbort);
      if (answer?.status === 200) {
        headers["if-none-match"] = answer.headers.get("etag") ?? undefined;
        for (const conflict of documentOf(answer).conflicts) {
          if (!known.has(conflict.id)) yield conflictOf(conflict);
          known.add(conflict.id);
        }
        for (const id of [...known].slice(0, -KNOWN_CONFLICTS)) known.delete(id);
      }
      await pause(CONFLICT_POLL, args.signal).catch(ignoreOutageOrAbort);
    }
  }

  /**
   * Writes the loser again, and returns its version. Unless the key has the winner or the given state, it throws `compare_failed`.
   * @param {Conflict} conflict
   * @param {CallOptions & Preconditions} options
   */
  async putBack({ key, id }, options = {}) {
    const args = { ...keyed(key, options, { ...CALL, ...PRECONDITIONS }), conflict: check.string(id, "the conflict's id") };
    return versionOf(await this.#requests.write("POST", "conflicts/", args, { repeat: "never", tellsMode: false }));
  }

  /**
   * Removes a conflict from the list.
   * @param {Conflict} conflict
   * @param {CallOptions} options
   */
  async dismiss({ key, id }, options = {}) {
    const args = { ...keyed(key, options, CALL), conflict: check.string(id, "the conflict's id") };
    await this.#requests.send("DELETE", "conflicts/", args, { repeat: "always" }).catch(ignoring("not_found"));
  }

  /**
   * Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch.
   * The timeout applies to the beginning. Later, the signal closes the watch.
   * @param {Keys & CallOptions & { present?: boolean, previous?: boolean, after?: string, local?: boolean, deferred?: boolean }} options
   */
  async watch(options = {}) {
    const checks = { ...KEYS, ...CALL, present: check.flag, previous: check.flag, after: check.string, local: check.flag, deferred: check.flag };
    const { after, ...args } = check.options(options, checks);
    const changes = this.#requests.changes(args, after);
    return new Watch(changes, await changes.nextBefore(this.#requests.transport.deadline(args)), after);
  }

  /**
   * Returns a local copy of the keys below a prefix, such as feature flags. It stays current until `close` or the signal.
   * Without a quorum, it begins with the copy of a node. With `deferred`, it also shows the writes that wait there.
   * @param {Data} prefix
   * @param {CallOptions & { deferred?: boolean }} options
   */
  async mirror(prefix, options = {}) {
    const { freshness = "default" } = this.#requests.tuning;
    if (freshness !== "default") throw new TypeError("a mirror cannot keep a freshness; check its age instead");

    const args = { ...check.options(options, { ...CALL, deferred: check.flag }), prefix: check.key(prefix, "the prefix"), present: true };
    const deadline = this.#requests.transport.deadline(args);
    // A program that starts at a cut-off site needs its settings all the more.
    const mirror = await Mirror.start(this.#requests.changes(args), deadline).catch(ignoring("no_quorum"));
    return mirror ?? Mirror.start(this.#requests.changes({ ...args, local: true }), deadline);
  }

  /**
   * Creates a lease that is renewed until it is revoked. It needs a strong namespace.
   * @param {number} ttl
   * @param {CallOptions} options
   */
  async lease(ttl, options = {}) {
    const { transport, session } = this.#requests;
    return Lease.grant(transport, session.path, check.period(ttl, "the TTL"), check.options(options, CALL));
  }

  /**
   * Waits for a lock. After `wait`, it throws `locked`. It needs a strong namespace.
   * @param {Data} name
   * @param {LockOptions} options
   */
  async lock(name, options = {}) {
    const { transport, session } = this.#requests;
    const { key, ...args } = keyed(name, options, { ...CALL, value: check.value, ttl: check.period, wait: check.wait });
    return Lock.acquire(transport, session.path, key, args);
  }

  /**
   * @param {Data} name
   * @param {CallOptions} options
   */
  async lockHolder(name, options = {}) {
    const holder = await this.#document("locks/", keyed(name, options, CALL)).catch(ignoring("not_found"));
    return holder ? { token: BigInt(holder.token), value: data(holder.value) } : null;
  }

  /**
   * Writes or deletes a key, if it still has the entry that was read.
   * @param {Entry | null} entry
   * @param {Data | null} value
   * @param {string | undefined} ttl
   * @param {Arguments & { key: Data }} args
   */
  async #replace(entry, value, ttl, args) {
    if (value !== null) {
      const body = check.value(value, "a result of the change other than null");
      const terms = entry ? { ifVersion: entry.version, ttl: ttl ?? "keep" } : { ifAbsent: true, ttl };
      await this.#requests.write("PUT", "keys/", { ...args, ...terms }, { body });
    } else if (entry) {
      await this.#requests.write("DELETE", "keys/", { ...args, ifVersion: entry.version });
    }
  }

  /**
   * @param {string} route
   * @param {Arguments & { key: Data }} args
   */
  #entry(route, args) {
    return this.#requests.read(route, args).then((answer) => entryOf(args.key, answer), ignoring("not_found"));
  }

  /**
   * @param {string} route
   * @param {Arguments} args
   */
  async #document(route, args) {
    return documentOf(await this.#requests.send("GET", route, args));
  }
}

/**
 * Checks a key and the options of its call, and returns them as one object.
 * @template {Record<string, check.Check<unknown>>} Checks
 * @param {Data} key
 * @param {unknown} options
 * @param {Checks} checks
 */
function keyed(key, options, checks) {
  return { key: check.key(key), ...check.options(options, checks) };
}

/** @param {string} ticket */
const ticketRoute = (ticket, folder = "deferred") => `${folder}/${checkTicket(ticket, "the ticket")}`;

/**
 * Returns decoded JSON, unless writing it back could change a number that the caller never touched.
 * @param {unknown} value
 */
function exact(value) {
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw new RangeError(`JavaScript rounds the stored number near ${value}; store it as a string, or use update`);
  }
  if (value && typeof value === "object") Object.values(value).forEach(exact);
  return value;
}
