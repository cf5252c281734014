import * as check from "./arguments.js";
import { toByteString } from "./encoding.js";
import { WAIT } from "./options.js";
import { Waiters } from "./waiting.js";

/** @import { Changes, Group } from "./changes.js" */
/** @import { Data, Entry } from "./encoding.js" */
/** @import { WaitOptions } from "./options.js" */

/** A local copy of the keys below a prefix, which a watch keeps current. Reading it needs no request. */
export class Mirror {
  #changes;
  /** @type {Map<string, Entry>} The entries by `placeOf`. */
  #entries = new Map();
  /** @type {Map<string, Entry> | null} While all keys are read, the copy that will replace the present one. */
  #incomplete = new Map();
  #confirmedAt = 0;
  /** The number of changes so far, and that number when `changed` has last returned. */
  #applied = 0;
  #reported = 0;
  #waiters = new Waiters();
  /** @type {Error | null} */
  #error = null;

  /** @param {Changes} changes */
  constructor(changes) {
    this.#changes = changes;
  }

  /**
   * Returns a mirror as soon as it has all keys. `Namespace.mirror` calls this.
   * @param {Changes} changes
   * @param {number} deadline
   */
  static async start(changes, deadline) {
    const mirror = new Mirror(changes);
    while (mirror.#incomplete) mirror.#apply(await changes.nextBefore(deadline));

    mirror.#reported = mirror.#applied;
    void mirror.#follow();
    return mirror;
  }

  /** The time since the cluster has last confirmed the copy. Without changes, it does so every 20 seconds. */
  get age() {
    return performance.now() - this.#confirmedAt;
  }

  /** The error that has ended the mirror, such as `permission_denied`. The copy then keeps its last state. */
  get error() {
    return this.#error;
  }

  get size() {
    return this.#entries.values().filter(isWhole).reduce((count) => count + 1, 0);
  }

  /** @param {Data} key The whole key, with the prefix. */
  get(key) {
    return this.#entries.get(toByteString(check.key(key))) ?? null;
  }

  /** @param {Data} key */
  has(key) {
    return this.get(key) !== null;
  }

  keys() {
    return this.values().map((entry) => entry.key);
  }

  /** Returns the entries of this moment, in the order of their keys. */
  values() {
    return this.#sorted(isWhole);
  }

  /**
   * Returns the members of a set or the fields of a map, in the order of their names.
   * @param {Data} key
   */
  elements(key) {
    const wanted = toByteString(check.key(key));
    return this.#sorted((entry) => !isWhole(entry) && toByteString(entry.key) === wanted);
  }

  /** @param {(entry: Entry) => boolean} isWanted */
  #sorted(isWanted) {
    const pairs = [...this.#entries].filter(([, entry]) => isWanted(entry));
    return pairs.sort(([one], [other]) => (one < other ? -1 : 1)).map(([, entry]) => entry);
  }

  /** @returns {[Data, Entry][]} */
  entries() {
    return this.values().map((entry) => [entry.key, entry]);
  }

  /** @returns {IterableIterator<[Data, Entry]>} */
  [Symbol.iterator]() {
    return this.entries().values();
  }

  /**
   * Waits until the copy has changed since this method last returned true. After the timeout or `close`, it returns false.
   * If the mirror has failed, it throws the error.
   * @param {WaitOptions} options
   */
  async changed(options = {}) {
    const { timeout = Infinity, signal } = check.options(options, WAIT);
    signal?.throwIfAborted();

    const known = this.#reported;
    if (this.#applied === known && !this.#changes.isClosed) await this.#waiters.wait(performance.now() + timeout, signal);
    if (this.#applied === known && this.#error) throw this.#error;

    this.#reported = this.#applied;
    return this.#applied > known;
  }

  /** Ends the watch. The copy keeps its last state. */
  close() {
    this.#changes.close();
  }

  async #follow() {
    try {
      for (;;) {
        const group = await this.#changes.next();
        if (!group || this.#changes.isClosed) break;
        this.#apply(group);
      }
    } catch (error) {
      this.#error = /** @type {Error} */ (error);
    }
    this.#waiters.notifyAll();
  }

  /**
   * Applies a group without a pause, so that no reader sees a part of a transaction.
   * @param {Group} group
   */
  #apply({ events, confirms, age }) {
    const before = this.#applied;
    for (const { kind, entry } of events) {
      const entries = this.#incomplete ?? this.#entries;
      if (kind === "restarted") {
        this.#incomplete = new Map();
      } else if (kind === "complete") {
        this.#entries = entries;
        this.#incomplete = null;
      } else if (!entry) {
        continue;
      } else if (kind === "cleared") {
        const key = toByteString(entry.key);
        for (const [place, old] of entries) if (old.type && toByteString(old.key) === key) entries.delete(place);
      } else if (kind === "delete") {
        if (!entries.delete(placeOf(entry))) continue;
      } else {
        entries.set(placeOf(entry), entry);
      }
      if (!this.#incomplete) this.#applied++;
    }

    if (confirms && !this.#incomplete) this.#confirmedAt = performance.now() - age;
    if (this.#applied > before) this.#waiters.notifyAll();
  }
}

/**
 * Returns whether an entry is a plain value or a counter.
 * @param {Entry} entry
 */
const isWhole = (entry) => entry.type !== "set" && entry.type !== "map";

/**
 * Returns the key of an entry in the copy. No byte string has the character between a key and a name.
 * @param {Entry} entry
 */
const placeOf = (entry) => toByteString(entry.key) + (isWhole(entry) ? "" : `\u0100${toByteString(entry.name ?? "")}`);
