// Writes that have ended without a certain answer.
//
// Such a write may still be on its way, and yet the session's next write of the key must win. So each write has a limit: a time
// before which the node must stamp it. The next write waits for that time, and gets a later stamp.

import { fromByteString, toByteString } from "./encoding.js";

/** @import { ClusterClock } from "./clock.js" */
/** @import { Data } from "./encoding.js" */

/**
 * @typedef {object} Effect The data that a write changes.
 * @property {Data[]} keys
 * @property {Data[]} [prefixes]
 * @property {boolean} [commutes] Whether the write only adds, so that it needs no limit.
 */

/** How long a write is remembered after its limit. By then, every node gives later stamps anyway. */
const MEMORY = 60_000;
/** The least time between two searches for old entries. */
const TIDY_PAUSE = 1000;

/** The limits of one session's unsettled writes. */
export class UnsettledWrites {
  #clock;
  /** @type {Map<string, number>} */
  #keys = new Map();
  /** @type {Map<string, number>} */
  #prefixes = new Map();
  #tidyAt = 0;

  /** @param {ClusterClock} clock */
  constructor(clock) {
    this.#clock = clock;
  }

  /**
   * @param {Effect} effect
   * @param {number} limit
   */
  remember({ keys, prefixes = [] }, limit) {
    for (const key of keys) raise(this.#keys, toByteString(key), limit);
    for (const prefix of prefixes) raise(this.#prefixes, toByteString(prefix), limit);
  }

  /**
   * Returns the highest limit of the writes that overlap with an effect, or 0.
   * @param {Effect} effect
   */
  limitFor(effect) {
    this.#tidy();
    if (this.#keys.size + this.#prefixes.size === 0) return 0;

    const prefixes = (effect.prefixes ?? []).map(toByteString);
    const keys = [...effect.keys.map(toByteString), ...prefixes.flatMap((prefix) => this.#keysUnder(prefix))];
    let highest = 0;
    for (const key of keys) highest = Math.max(highest, this.#keys.get(key) ?? 0);

    for (const [deleted, limit] of this.#prefixes) {
      const hasKey = keys.some((key) => key.startsWith(deleted));
      const overlaps = prefixes.some((prefix) => prefix.startsWith(deleted) || deleted.startsWith(prefix));
      if (hasKey || overlaps) highest = Math.max(highest, limit);
    }
    return highest;
  }

  /** @param {Data} prefix */
  keysUnder(prefix) {
    this.#tidy();
    return this.#keysUnder(toByteString(prefix)).map(fromByteString);
  }

  /** @param {string} prefix */
  #keysUnder(prefix) {
    return [...this.#keys.keys()].filter((key) => key.startsWith(prefix));
  }

  #tidy() {
    const { now } = this.#clock;
    if (now < this.#tidyAt) return;

    this.#tidyAt = now + TIDY_PAUSE;
    for (const limits of [this.#keys, this.#prefixes]) {
      for (const [name, limit] of limits) if (limit + MEMORY < now) limits.delete(name);
    }
  }
}

/**
 * @param {Map<string, number>} limits
 * @param {string} name
 * @param {number} limit
 */
function raise(limits, name, limit) {
  limits.set(name, Math.max(limit, limits.get(name) ?? 0));
}
