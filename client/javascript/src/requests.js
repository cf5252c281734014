// Turns the checked arguments of a namespace's methods into requests.

import { Changes } from "./changes.js";
import { Entry, documentOf } from "./encoding.js";
import { refuseContradictions } from "./options.js";

/** @import { Data, Row } from "./encoding.js" */
/** @import { Session } from "./session.js" */
/** @import { CheckedBatch } from "./steps.js" */
/** @import { Request, Transport } from "./transport.js" */

/** @typedef {Record<string, any>} Arguments Checked arguments and options. Most of them become parameters of the URL. */

/** The entries of a page, if a request names no limit. */
const DEFAULT_PAGE = 1000;

/** The requests of one handle, in its session and with its tuning. */
export class Requests {
  /** The greatest age of the answers so far. */
  age = 0;

  /**
   * @param {Transport} transport
   * @param {Session} session
   * @param {{ freshness?: string, copies?: number }} tuning
   */
  constructor(transport, session, tuning = {}) {
    this.transport = transport;
    this.session = session;
    this.tuning = tuning;
  }

  /**
   * Sends a request to which the tuning does not apply.
   * @param {string} method
   * @param {string} route
   * @param {Arguments} args
   * @param {Partial<Request>} more
   */
  send(method, route, args, more = {}) {
    return this.transport.send(Object.assign(this.#request(method, route, args), more));
  }

  /**
   * Reads data.
   * @param {string} route
   * @param {Arguments} args
   * @param {Partial<Request>} more
   */
  read(route, args, more = {}) {
    return this.send("GET", route, { freshness: this.tuning.freshness, ...args }, { tellsMode: true, ...more });
  }

  /**
   * Writes one key.
   * @param {string} method
   * @param {string} route
   * @param {Arguments & { key: Data }} args
   * @param {Partial<Request>} more
   */
  write(method, route, args, more = {}) {
    const tuned = { copies: this.tuning.copies, ...args };
    const keys = [args.key];
    const stored = ["PUT", "POST"].includes(method) ? keys : [];
    const effect = ["counters/", "sets/", "maps/"].includes(route) ? { keys, additions: stored } : { keys, puts: stored };
    return this.send(method, route, tuned, { repeat: "numbered", effect, tellsMode: true, ...more });
  }

  /**
   * @param {Pick<CheckedBatch, "body"> & { effect?: CheckedBatch["effect"] }} batch
   * @param {Arguments} args
   * @param {Partial<Request>} more
   */
  async batch({ body, effect }, args, more = {}) {
    const repeat = effect ? "numbered" : "always";
    const tuned = { ...this.tuning, ...args };
    return documentOf(await this.send("POST", "batch", tuned, { body, effect, repeat, tellsMode: true, ...more }));
  }

  /**
   * Reads one page after another. The generator returns whether earlier entries were compacted.
   * @param {string} route
   * @param {Arguments} args
   * @returns {AsyncGenerator<Entry, boolean>}
   */
  async *list(route, { limit = Infinity, page, keysOnly, ...args }) {
    let left = limit;
    let cursor = null;
    while (left > 0) {
      const size = left < (page ?? DEFAULT_PAGE) ? left : page;
      /** @type {{ entries: Row[], next: string | null, compacted?: boolean }} */
      const found = documentOf(await this.read(route, { ...args, keys_only: keysOnly, limit: size, cursor }));
      for (const row of found.entries.slice(0, left)) {
        args.signal?.throwIfAborted();
        yield new Entry(row);
      }
      if (found.next === null) return found.compacted ?? false;

      left -= found.entries.length;
      cursor = found.next;
    }
    return false;
  }

  /**
   * @param {Arguments} args
   * @param {string} [after]
   */
  changes(args, after) {
    return new Changes(this.transport, this.#request("GET", "watch", args), after);
  }

  /**
   * @param {string} method
   * @param {string} route
   * @param {Arguments} args
   * @returns {Request}
   */
  #request(method, route, args) {
    refuseContradictions(args);
    const { timeout, deadline, signal, ifVersion, ifAbsent, ...query } = args;
    for (const name in query) if (query[name] === false) query[name] = undefined;

    return {
      method,
      path: `${this.session.path}/${route}`,
      query,
      headers: { "if-match": ifVersion && `"${ifVersion}"`, "if-none-match": ifAbsent && "*" },
      session: this.session,
      timeout,
      deadline,
      signal,
      onAnswer: ({ headers }) => {
        const age = headers.get("duet-age-ms");
        this.age = Math.max(this.age, age === "unknown" ? Infinity : Number(age));
      },
    };
  }
}
