import * as check from "./arguments.js";
import { WAIT } from "./options.js";
import { Waiters } from "./waiting.js";

/** @import { Changes, Group } from "./changes.js" */
/** @import { Entry } from "./encoding.js" */
/** @import { WaitOptions } from "./options.js" */

/**
 * @typedef {{ kind: "put" | "delete" | "present" | "cleared", entry: Entry }
 *   | { kind: "complete" | "restarted", entry?: undefined }} WatchEvent
 */

/** The changes of some keys, for `for await`. The watch continues through outages, switches and the end of its login. */
export class Watch {
  #changes;
  #group;
  /** The events of the group that were returned. */
  #returned = 0;
  #isFetching = false;
  #waiters = new Waiters();
  /** @type {unknown} */
  #error;

  /**
   * @param {Changes} changes
   * @param {Group} first
   * @param {string} [after]
   */
  constructor(changes, first, after) {
    this.#changes = changes;
    this.#group = first;
    /** A later watch with this as `after` misses no event. It can repeat the last ones. */
    this.cursor = first.events.length === 0 ? first.id : after;
  }

  /** Whether the watch has ended. */
  get closed() {
    return this.#changes.isClosed;
  }

  /**
   * Returns the next event, or `null` after the timeout or `close`. A wait that ends early loses no event.
   * @param {WaitOptions} options
   * @returns {Promise<WatchEvent | null>}
   */
  async next(options = {}) {
    const { timeout = Infinity, signal } = check.options(options, WAIT);
    const deadline = performance.now() + timeout;
    for (;;) {
      signal?.throwIfAborted();
      if (this.#error) throw this.#error;

      const hasEvent = this.#returned < this.#group.events.length;
      // The caller asks for more, so it has handled the whole group.
      if (!hasEvent) this.cursor = this.#group.id;
      if (this.closed && !this.#isFetching) return null;
      if (hasEvent) return this.#group.events[this.#returned++];

      if (!this.#isFetching) void this.#fetch();
      if (!(await this.#waiters.wait(deadline, signal))) return null;
    }
  }

  /** Ends the watch and its loop. Leaving the loop does so, too. */
  close() {
    this.#changes.close();
  }

  /** @returns {AsyncGenerator<WatchEvent, void>} */
  [Symbol.asyncIterator]() {
    const events = this.#events();
    const finish = events.return.bind(events);
    // A generator's own `return` would wait for the next event.
    events.return = (value) => {
      this.close();
      return finish(value);
    };
    return events;
  }

  async *#events() {
    try {
      for (let event = await this.next(); event; event = await this.next()) yield event;
    } finally {
      this.close();
    }
  }

  async #fetch() {
    this.#isFetching = true;
    try {
      const group = await this.#changes.next();
      if (group) {
        this.#group = group;
        this.#returned = 0;
      }
    } catch (error) {
      this.#error = error;
    }
    this.#isFetching = false;
    this.#waiters.notifyAll();
  }
}
