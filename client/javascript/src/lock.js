// Locks. Each client in a lock's queue has a place: a key with the client's lease. The oldest place holds the lock.

import { Changes } from "./changes.js";
import { data, entryOf, span } from "./encoding.js";
import { DuetError, ignoring, isPassing } from "./error.js";
import { Lease } from "./lease.js";
import { pause, until } from "./waiting.js";

/** @import { Data } from "./encoding.js" */
/** @import { CallOptions } from "./options.js" */
/** @import { Transport } from "./transport.js" */

/**
 * @typedef {object} LockOptions
 * @property {Data} [value] A value that others can read, such as the name of this process.
 * @property {number} [ttl] The time after which the lock is free if this process dies. Default: 10,000.
 * @property {number} [wait] The longest wait for other holders. Default: no limit.
 * @property {number} [timeout] The time for requests, in addition to `wait`.
 * @property {AbortSignal} [signal] Ends the wait, and leaves the queue. It does not release a lock that is held.
 */

/** @typedef {{ token: bigint, key: Data, version: string }} Place */
/** @typedef {CallOptions & { deadline?: number }} Limits */

/** The longest wait of one request. */
const POLL = 10_000;
/** A lock that is released within this time costs no watch. */
const BRIEF = 20;
/** The time between two reads of a place that has no watch. */
const READ_PAUSE = 1000;
/** The time for which an aborted call waits until it has left the queue. */
const LEAVE_TIME = 500;

/** A lock that this client holds, as long as the key of its place keeps its version. */
export class Lock {
  #transport;
  #path;
  /** Whether a watch follows the place. A quota can refuse the watch. */
  #isWatched = false;

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {Lease} lease
   * @param {Place} place
   */
  constructor(transport, path, lease, place) {
    this.#transport = transport;
    this.#path = path;
    /** The lock and this lease are lost together. */
    this.lease = lease;
    /** Aborts when the lock is released or lost. */
    this.signal = lease.signal;
    /** A number that is higher than those of all earlier holders. */
    this.token = place.token;
    /** The key of the holder's place, and its version. */
    this.key = place.key;
    this.version = place.version;
  }

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {Data} name
   * @param {LockOptions} options
   */
  static async acquire(transport, path, name, { value, ttl = 10_000, wait = Infinity, ...call }) {
    const waitEnds = performance.now() + wait;
    const limits = { ...call, deadline: transport.deadline(call) + Math.max(0, wait) };
    let lease = await Lease.grant(transport, path, ttl, limits);
    for (;;) {
      try {
        // After an outage, the client waits at the end of the queue.
        if (lease.lost) lease = await Lease.grant(transport, path, ttl, limits);
        const place = await queue(transport, path, { name, value, lease, waitEnds }, limits);

        const lock = new Lock(transport, path, lease, place);
        lock.#watchPlace().catch(() => (lock.#isWatched = false));
        lock.#pollPlace(ttl).catch((error) => lock.lease.abandon(error));
        return lock;
      } catch (error) {
        const code = error instanceof DuetError && error.code;
        const isFinal = call.signal?.aborted || !(code === "locked" || code === "lease_not_found" || isPassing(error));
        const givesUp = isFinal || performance.now() >= waitEnds;
        if (givesUp || code === "lease_not_found") await leave(lease, limits);
        if (givesUp) throw error;
      }
    }
  }

  /**
   * Returns whether a value is a lock of the namespace with this path.
   * @param {unknown} value
   * @param {string} path
   */
  static isIn(value, path) {
    return value instanceof Lock && value.#path === path;
  }

  /** Whether another client may hold the lock now. */
  get lost() {
    return this.lease.lost;
  }

  /** @param {CallOptions} options */
  release(options = {}) {
    return this.lease.revoke(options);
  }

  /** Abandons the lease as soon as the place has changed. */
  async #watchPlace() {
    await pause(BRIEF, this.signal);

    const query = { key: this.key, present: true };
    const changes = new Changes(this.#transport, { method: "GET", path: `${this.#path}/watch`, query, signal: this.signal });
    let isPresent = false;
    for (let group = await changes.next(); group; group = await changes.next()) {
      this.#isWatched = true;
      for (const { kind, entry } of group.events) {
        if (kind !== "complete") isPresent = (kind === "present" || kind === "put") && entry.version === this.version;
        if (kind !== "restarted" && !isPresent) return this.lease.abandon(placeLost());
      }
    }
  }

  /**
   * Reads the place now and then, and throws if it has changed.
   * A watched place is read less often, but still: a watch needs half a minute to notice that its node hangs.
   * @param {number} ttl
   */
  async #pollPlace(ttl) {
    const { signal } = this;
    let readAt = performance.now();
    for (;;) {
      await pause(READ_PAUSE, signal);
      if (this.#isWatched && performance.now() < readAt + ttl / 3) continue;

      readAt = performance.now();
      try {
        const entry = await readPlace(this.#transport, this.#path, this.key, { signal });
        if (entry?.version !== this.version) throw placeLost();
      } catch (error) {
        if (!isPassing(error)) throw error;
      }
    }
  }
}

const placeLost = () => new DuetError("lease_not_found", "caller", "the lock is lost: its key has ended, or was changed");

/**
 * Takes or keeps a place in the queue, and waits for some time. Unless the place then holds the lock, it throws.
 * @param {Transport} transport
 * @param {string} path
 * @param {{ name: Data, value?: Data, lease: Lease, waitEnds: number }} waiter
 * @param {Limits} limits
 * @returns {Promise<Place>}
 */
async function queue(transport, path, { name, value, lease, waitEnds }, limits) {
  const wait = Math.max(1, Math.min(POLL, waitEnds - performance.now()));
  const query = { key: name, lease: lease.id, wait: span(wait), stay: true };
  // Each attempt may be held for `wait`, so the last one must begin that much earlier.
  const deadline = (limits.deadline ?? Infinity) - wait;
  const request = { method: "POST", path: `${path}/locks/`, query, body: value, wait };
  const holder = await transport.json({ ...request, repeat: "always", ...limits, deadline });

  if (lease.lost) throw placeLost();
  return { token: BigInt(holder.token), key: data(holder.key), version: holder.version };
}

/**
 * @param {Transport} transport
 * @param {string} path
 * @param {Data} key
 * @param {Limits} limits
 */
function readPlace(transport, path, key, limits) {
  const reading = transport.send({ method: "GET", path: `${path}/keys/`, query: { key }, ...limits });
  return reading.then((answer) => entryOf(key, answer), ignoring("not_found"));
}

/**
 * Leaves the queue. If that fails, the place ends with the lease's TTL.
 * @param {Lease} lease
 * @param {Limits} limits
 */
async function leave(lease, { timeout, signal, deadline = Infinity }) {
  const revoked = lease.revoke({ timeout }).catch(() => {});
  await until(revoked, signal?.aborted ? performance.now() + LEAVE_TIME : deadline);
}
