// Leases, and the locks that are made of them.

import { span } from "./encoding.js";
import { DuetError, ignoring, isPassing } from "./error.js";
import { pause } from "./transport.js";

/** @import { Data } from "./encoding.js" */
/** @import { Transport } from "./transport.js" */

/**
 * @typedef {object} LockOptions
 * @property {Data} [value] A value that others can read, such as the name of this process.
 * @property {number} [ttl] The time after which the lock is free if this process dies. Default: 10,000.
 * @property {number} [wait] The longest wait. Default: no limit.
 */

/** The longest wait of one request. */
const POLL = 10_000;
/** The longest time of a timer. */
const TIMER = 2 ** 31 - 1;

/** A period that this client renews. Keys that were written with it are deleted at its end. */
export class Lease {
  #transport;
  #path;
  #ttl;
  #ends = 0;
  #lost = new AbortController();
  /** @type {ReturnType<typeof setTimeout>[]} */
  #timers = [];

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {string} id
   * @param {number} ttl
   */
  constructor(transport, path, id, ttl) {
    this.#transport = transport;
    this.#path = `${path}/leases/${id}`;
    this.#ttl = Math.min(ttl, TIMER);
    this.id = id;
    /** Aborts when the lease has ended, or may end at any moment. */
    this.signal = this.#lost.signal;
  }

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {number} ttl
   */
  static async grant(transport, path, ttl) {
    const sent = performance.now();
    const { id } = await transport.json({ method: "POST", path: `${path}/leases`, query: { ttl: span(ttl) }, repeat: "always" });
    const lease = new Lease(transport, path, id, ttl);
    lease.#renewed(sent);
    return lease;
  }

  /** Whether the lease may have ended. Unlike the signal, this does not wait for the event loop. */
  get lost() {
    return this.signal.aborted || performance.now() >= this.#ends;
  }

  /** Ends the lease, and deletes its keys. */
  async revoke() {
    this.#lose();
    // After a switch to eventual, the keys end by themselves.
    await this.#transport.send({ method: "DELETE", path: this.#path, repeat: "always" }).catch(ignoring("lease_not_found")).catch(ignoring("unsupported"));
  }

  /** @param {number} sent The cluster counts the time from a later moment, so this client notices the end first. */
  #renewed(sent) {
    this.#ends = sent + this.#ttl;
    const left = this.#ends - performance.now();
    this.#timers.forEach(clearTimeout);
    this.#timers = [setTimeout(() => this.#renew(), Math.max(0, left - (2 * this.#ttl) / 3)), setTimeout(() => this.#lose(), Math.max(0, left))];
  }

  async #renew() {
    while (!this.lost) {
      const sent = performance.now();
      try {
        await this.#transport.send({ method: "PUT", path: this.#path, repeat: "always", timeout: this.#ends - sent, signal: this.signal });
        if (!this.lost) return this.#renewed(sent);
      } catch (error) {
        if (!isPassing(error)) break;
        await pause(100);
      }
    }
    this.#lose();
  }

  #lose() {
    this.#timers.forEach(clearTimeout);
    this.#lost.abort(new DuetError("lease_not_found", "caller", `lease ${this.id} has ended`));
  }
}

/** A lock that this client holds. */
export class Lock {
  /**
   * @param {Lease} lease
   * @param {bigint} token
   */
  constructor(lease, token) {
    /** The lock ends with this lease. */
    this.lease = lease;
    /** A number that is higher than those of all earlier holders. */
    this.token = token;
  }

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {Data} key
   * @param {LockOptions} options
   */
  static async acquire(transport, path, key, { value: body, ttl = 10_000, wait: patience = Infinity }) {
    const deadline = performance.now() + patience;
    let lease = await Lease.grant(transport, path, ttl);
    for (;;) {
      try {
        // After an outage, the client waits at the end of the queue.
        if (lease.lost) lease = await Lease.grant(transport, path, ttl);
        const wait = Math.max(1, Math.min(POLL, deadline - performance.now()));
        const query = { key, lease: lease.id, wait: span(wait), stay: true };
        const { token } = await transport.json({ method: "POST", path: `${path}/locks/`, query, body, wait, repeat: "always" });
        if (!lease.lost) return new Lock(lease, BigInt(token));
      } catch (error) {
        const code = error instanceof DuetError && error.code;
        const continues = (code === "locked" || code === "lease_not_found" || isPassing(error)) && performance.now() < deadline;
        // If this fails, the lease ends after its time.
        if (!continues || code === "lease_not_found") await lease.revoke().catch(() => undefined);
        if (!continues) throw error;
      }
    }
  }

  release() {
    return this.lease.revoke();
  }
}
