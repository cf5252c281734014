// Lets gets without options share a request. Each keeps its own result and its own error.

import { Entry, encodeJson } from "./encoding.js";
import { DuetError } from "./error.js";

/** @import { Data, Row } from "./encoding.js" */

/** @typedef {{ key: Data, resolve: (entry: Entry | null | Promise<Entry | null>) => void, reject: (error: unknown) => void }} Get */

/** Fewer gets are sent one by one, and more in several batches. */
const FEWEST = 4;
const MOST = 128;
/** A batch has its values in JSON, which is slow for large ones. So after a large value, some gets share no request. */
const LARGE_BYTES = 16_384;
const GETS_ALONE = 1000;

/** The gets of one handle that have begun in the same turn of the event loop. */
export class SharedGets {
  /** @type {Get[]} */
  #waiting = [];
  #underWay = 0;
  #alone = 0;
  #readOne;
  #readMany;

  /**
   * @param {(key: Data, deadline?: number) => Promise<Entry | null>} readOne
   * @param {(body: string) => { deadline: number, done: Promise<{ results: Row[] }> }} readMany
   */
  constructor(readOne, readMany) {
    this.#readOne = readOne;
    this.#readMany = readMany;
  }

  /**
   * @param {Data} key
   * @returns {Promise<Entry | null>}
   */
  async get(key) {
    if (this.#waiting.length === 0) {
      // A busy program also gathers the gets that its other events begin.
      const later = (this.#underWay > 0 && /** @type {any} */ (globalThis).setImmediate) || queueMicrotask;
      later(() => this.#send());
    }
    this.#underWay++;
    try {
      /** @type {Entry | null} */
      const entry = await new Promise((resolve, reject) => this.#waiting.push({ key, resolve, reject }));
      this.#alone = entry && entry.value.length > LARGE_BYTES ? GETS_ALONE : Math.max(this.#alone - 1, 0);
      return entry;
    } finally {
      this.#underWay--;
    }
  }

  #send() {
    const waiting = this.#waiting.splice(0);
    while (waiting.length >= FEWEST && !this.#alone) void this.#share(waiting.splice(0, MOST));
    for (const { key, resolve } of waiting) resolve(this.#readOne(key));
  }

  /** @param {Get[]} gets */
  async #share(gets) {
    const { deadline, done } = this.#readMany(encodeJson({ then: gets.map(({ key }) => ({ get: { key } })) }));
    /** @type {Row[]} */
    let rows = [];
    try {
      rows = (await done).results;
    } catch (error) {
      // One key may be the cause, for example by a permission or by its size. Each get then finds its own answer.
      const concernsAll = !(error instanceof DuetError) || (error.kind !== "caller" && error.code !== "corrupt");
      if (concernsAll) return gets.forEach(({ reject }) => reject(error));
    }

    gets.forEach(({ key, resolve }, index) => {
      const row = rows[index];
      // During an upgrade, a node of the last release leaves out some facts.
      if (!row || (row.version && row.written_ms === undefined)) resolve(this.#readOne(key, deadline));
      else resolve(row.version ? new Entry({ ...row, key }) : null);
    });
  }
}
