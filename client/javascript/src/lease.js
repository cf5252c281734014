import * as check from "./arguments.js";
import { documentOf, span } from "./encoding.js";
import { DuetError, ignoring, isPassing } from "./error.js";
import { CALL } from "./options.js";
import { LONGEST_TIMER, pause } from "./waiting.js";

/** @import { CallOptions } from "./options.js" */
/** @import { Transport } from "./transport.js" */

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
    this.#ttl = Math.min(ttl, LONGEST_TIMER);
    this.id = id;
    /** Aborts when the lease has ended, or may end at any moment. */
    this.signal = this.#lost.signal;
  }

  /**
   * @param {Transport} transport
   * @param {string} path
   * @param {number} ttl
   * @param {CallOptions & { deadline?: number }} call
   */
  static async grant(transport, path, ttl, call = {}) {
    const query = { ttl: span(ttl) };
    const answer = await transport.send({ method: "POST", path: `${path}/leases`, query, repeat: "always", ...call });
    const lease = new Lease(transport, path, documentOf(answer).id, ttl);
    lease.#renewed(answer.sentAt);
    return lease;
  }

  /** Whether the lease may have ended. Unlike the signal, this does not wait for the event loop. */
  get lost() {
    return this.signal.aborted || performance.now() >= this.#ends;
  }

  /**
   * Ends the lease, and deletes its keys.
   * @param {CallOptions} options
   */
  async revoke(options = {}) {
    const call = check.options(options, CALL);
    this.abandon();

    const revoked = this.#transport.send({ method: "DELETE", path: this.#path, repeat: "always", ...call });
    // After a switch to eventual, the keys end by themselves.
    await revoked.catch(ignoring("lease_not_found")).catch(ignoring("unsupported"));
  }

  /**
   * Stops the renewals, without a request. The lease counts as lost at once, and its keys end within its TTL.
   * @param {unknown} reason The reason of the signal.
   */
  abandon(reason = new DuetError("lease_not_found", "caller", `lease ${this.id} has ended`)) {
    this.#timers.forEach(clearTimeout);
    this.#lost.abort(reason);
  }

  /** @param {number} sentAt The cluster counts the time from a later moment, so this client notices the end first. */
  #renewed(sentAt) {
    this.#ends = sentAt + this.#ttl;
    const left = this.#ends - performance.now();
    this.#timers.forEach(clearTimeout);
    this.#timers = [
      setTimeout(() => this.#renew(), Math.max(0, left - (2 * this.#ttl) / 3)),
      setTimeout(() => this.abandon(), Math.max(0, left)),
    ];
  }

  async #renew() {
    while (!this.lost) {
      try {
        const call = { timeout: this.#ends - performance.now(), signal: this.signal };
        const { sentAt } = await this.#transport.send({ method: "PUT", path: this.#path, repeat: "always", ...call });
        if (!this.lost) return this.#renewed(sentAt);
      } catch (error) {
        if (!isPassing(error)) break;
        await pause(100);
      }
    }
    this.abandon();
  }
}
