// Lets the gets or the puts of a handle share a request. Each keeps its own result and its own error.

import { Entry, encodeJson, toByteString } from "./encoding.js";
import { DuetError } from "./error.js";

/** @import { Data, Row } from "./encoding.js" */
/** @import { Requests } from "./requests.js" */

/**
 * @template Arguments, Result
 * @typedef {object} Waiting A call that has not been sent.
 * @property {Arguments} args
 * @property {(result: Result | Promise<Result>) => void} resolve
 * @property {(error: unknown) => void} reject
 */

/** @typedef {{ key: Data, value: Data, ttl?: string }} PlainPut */

/** Fewer calls are sent one by one, and more in several batches. */
const FEWEST = 4;
const MOST = 128;
/** A batch has its values in JSON, which is slow for large ones. */
const LARGE_BYTES = 16_384;
/** A batch of such puts stays below 1 MB, which nginx takes by default. */
const PUT_BYTES = 4096;
/** After a large value, this many gets share no request. */
const GETS_ALONE = 1000;

/**
 * The calls that begin in the same turn of the event loop.
 * @template Arguments, Result
 */
class Gathering {
  /** @type {Waiting<Arguments, Result>[]} */
  #waiting = [];
  #underWay = 0;
  #send;

  /** @param {(calls: Waiting<Arguments, Result>[]) => void} send */
  constructor(send) {
    this.#send = send;
  }

  /**
   * @param {Arguments} args
   * @returns {Promise<Result>}
   */
  async join(args) {
    if (this.#waiting.length === 0) {
      // A busy program also gathers the calls that its other events begin.
      const later = (this.#underWay > 0 && /** @type {any} */ (globalThis).setImmediate) || queueMicrotask;
      later(() => this.#send(this.#waiting.splice(0)));
    }
    this.#underWay++;
    try {
      return await new Promise((resolve, reject) => this.#waiting.push({ args, resolve, reject }));
    } finally {
      this.#underWay--;
    }
  }
}

/**
 * Returns whether a single call may be the cause of a batch's error, for example by a permission or by its size. Each call then
 * finds its own answer.
 * @param {unknown} error
 */
const mayConcernOne = (error) =>
  error instanceof DuetError && (error.kind === "caller" || ["corrupt", "quota_exceeded", "disk_full"].includes(error.code));

/** The gets without options of one handle. */
export class SharedGets {
  /** @type {Gathering<Data, Entry | null>} */
  #gathering = new Gathering((gets) => this.#send(gets));
  #alone = 0;
  #requests;
  #getOne;

  /**
   * @param {Requests} requests
   * @param {(key: Data, deadline?: number) => Promise<Entry | null>} getOne
   */
  constructor(requests, getOne) {
    this.#requests = requests;
    this.#getOne = getOne;
  }

  /** @param {Data} key */
  async get(key) {
    const entry = await this.#gathering.join(key);
    this.#alone = entry && entry.value.length > LARGE_BYTES ? GETS_ALONE : Math.max(this.#alone - 1, 0);
    return entry;
  }

  /** @param {Waiting<Data, Entry | null>[]} gets */
  #send(gets) {
    while (gets.length >= FEWEST && !this.#alone) void this.#share(gets.splice(0, MOST));
    for (const { args: key, resolve } of gets) resolve(this.#getOne(key));
  }

  /** @param {Waiting<Data, Entry | null>[]} gets */
  async #share(gets) {
    const deadline = this.#requests.transport.deadline({});
    const body = encodeJson({ then: gets.map(({ args: key }) => ({ get: { key } })) });
    /** @type {Row[]} */
    let rows = [];
    try {
      rows = (await this.#requests.batch({ body }, { deadline })).results;
    } catch (error) {
      if (!mayConcernOne(error)) return gets.forEach(({ reject }) => reject(error));
    }

    gets.forEach(({ args: key, resolve }, index) => {
      const row = rows[index];
      // During an upgrade, a node of the last release leaves out some facts.
      if (!row || (row.version && row.written_ms === undefined)) resolve(this.#getOne(key, deadline));
      else resolve(row.version ? new Entry({ ...row, key }) : null);
    });
  }
}

/**
 * The puts of one handle that have no option but a TTL. They share a batch only in a strong namespace: there it runs whole or
 * not at all, and its version is that of each key.
 */
export class SharedPuts {
  /** @type {Gathering<PlainPut, string>} */
  #gathering = new Gathering((puts) => this.#send(puts));
  #requests;
  #putOne;

  /**
   * @param {Requests} requests
   * @param {(put: PlainPut, deadline?: number) => Promise<string>} putOne
   */
  constructor(requests, putOne) {
    this.#requests = requests;
    this.#putOne = putOne;
  }

  /** @param {PlainPut} put */
  put(put) {
    const mayShare = this.#requests.session.writes.position && put.key.length > 0 && put.key.length + put.value.length <= PUT_BYTES;
    return mayShare ? this.#gathering.join(put) : this.#putOne(put);
  }

  /** @param {Waiting<PlainPut, string>[]} puts */
  #send(puts) {
    // Two values of one key must not have the same version.
    const byKey = new Map(puts.map((put) => [toByteString(put.args.key), put]));
    const unsent = new Set(puts);
    const distinct = [...byKey.values()];
    while (distinct.length >= FEWEST) {
      const shared = distinct.splice(0, MOST);
      shared.forEach((put) => unsent.delete(put));
      void this.#share(shared);
    }
    for (const { args, resolve } of unsent) resolve(this.#putOne(args));
  }

  /** @param {Waiting<PlainPut, string>[]} puts */
  async #share(puts) {
    const deadline = this.#requests.transport.deadline({});
    const body = encodeJson({ then: puts.map(({ args }) => ({ put: args })) });
    const keys = puts.map(({ args }) => args.key);
    try {
      const { version } = await this.#requests.batch({ body, effect: { keys, puts: keys } }, { deadline }, { needsStrong: true });
      for (const { resolve } of puts) resolve(version);
    } catch (error) {
      for (const { args, resolve, reject } of puts) {
        if (mayConcernOne(error)) resolve(this.#putOne(args, deadline));
        else reject(error);
      }
    }
  }
}
