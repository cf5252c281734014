import { Addresses } from "./addresses.js";
import { Call } from "./call.js";
import { ClusterClock } from "./clock.js";
import { Credentials } from "./credentials.js";
import { documentOf } from "./encoding.js";
import { fetchSender } from "./http.js";
import { nodeSender } from "./node_http.js";

/** @import { Data, Query } from "./encoding.js" */
/** @import { Answer } from "./http.js" */
/** @import { Session } from "./session.js" */
/** @import { Effect } from "./unsettled.js" */

/**
 * @typedef {object} Options
 * @property {string} [user]
 * @property {string} [password] With it, the client logs in, and does so again when its token ends.
 * @property {string} [token]
 * @property {number} [timeout] The time for a call with all its waits and retries. Each attempt gets a third. Default: 15,000.
 * @property {typeof fetch} [fetch] A `fetch` for all requests. By default, Node.js uses its faster `http`.
 */

/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Query} [query]
 * @property {Record<string, string | false | undefined>} [headers]
 * @property {Data} [body]
 * @property {Session} [session]
 * @property {Effect} [effect] The data that the request writes.
 * @property {boolean} [tellsMode] Whether a success without a position means that the namespace is eventual.
 * @property {boolean} [needsStrong] Whether a numbered write fails as `unsupported` in an eventual namespace.
 * @property {"always" | "numbered" | "idempotent" | "never"} [repeat] Whether it is sent again after it may have run.
 *   By default, only a GET is.
 * @property {number} [timeout]
 * @property {number} [deadline] The end of a call that has several requests.
 * @property {number} [wait] The time for which the server may hold it.
 * @property {boolean} [streams] Whether the caller reads the body.
 * @property {AbortSignal} [signal]
 * @property {(answer: Answer) => void} [onAnswer] Gets each answer, also that with an error.
 */

/** The parts that all requests of a client share. */
export class Transport {
  /**
   * @param {string | string[]} addresses
   * @param {Options} options
   */
  constructor(addresses, options) {
    this.addresses = new Addresses(addresses);
    /** @type {Credentials} */
    this.credentials = new Credentials(this, options);
    this.clock = new ClusterClock();
    this.timeout = options.timeout ?? 15_000;
    this.sender = (options.fetch ? undefined : nodeSender()) ?? fetchSender(options.fetch);
  }

  /**
   * Returns the deadline of a call that begins now.
   * @param {{ timeout?: number }} options
   */
  deadline({ timeout = this.timeout }) {
    return performance.now() + timeout;
  }

  /**
   * @param {Request} request
   * @returns {Promise<Answer & { node: number }>}
   */
  send(request) {
    return new Call(this, request).run();
  }

  /** @param {Request} request */
  async json(request) {
    return documentOf(await this.send(request));
  }
}
