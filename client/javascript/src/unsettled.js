// Writes that have ended without a certain answer.
//
// Such a write may still be on its way, and yet the session's next write of the key must win. So each write has a limit: a time
// before which the node must stamp it. The next write waits for that time, and gets a later stamp.

import { bytes, toByteString } from "./encoding.js";

/** @import { ClusterClock } from "./clock.js" */
/** @import { Data } from "./encoding.js" */

/**
 * @typedef {object} Effect The data that a write changes.
 * @property {Data[]} keys
 * @property {Data[]} [prefixes]
 * @property {Data[]} [puts] The keys that get a plain value.
 * @property {Data[]} [additions] The counters, sets and maps that get an element.
 * @property {boolean} [commutes] Whether the write only adds to numbers, and so cannot undo a later one.
 */

/** How long a write is remembered after its limit. By then, every node gives later stamps anyway. */
const MEMORY = 60_000;
/** The least time between two searches for old entries. */
const TIDY_PAUSE = 1000;
/** The most keys of one write that a session names. */
const NAMED_KEYS = 16;
/** The length at which a node takes a named key as a prefix. */
const NAMED_BYTES = 64;

/**
 * Returns the tokens that tell a node of a write, so that no later removal misses it.
 * @param {Effect} effect
 * @param {number} limit
 * @param {string} namespace
 */
export function unansweredTokens({ puts = [], additions = [] }, limit, namespace) {
  return Object.entries({ put: puts, add: additions }).flatMap(([kind, keys]) =>
    (keys.length <= NAMED_KEYS ? keys : [""]).map((key) => {
      const name = bytes(key).subarray(0, NAMED_BYTES).toBase64({ alphabet: "base64url", omitPadding: true });
      return `${kind}.${limit}.${name}.${namespace}`;
    }),
  );
}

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
