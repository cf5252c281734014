// The options that several methods share, as types and as checks.

import * as check from "./arguments.js";

/** @import { Data } from "./encoding.js" */

/**
 * @typedef {object} CallOptions
 * @property {number} [timeout] The time for this call, instead of the client's. A list has this time for each page.
 * @property {AbortSignal} [signal] Ends the call with the signal's reason. An aborted write may have run.
 */
export const CALL = { timeout: check.timeout, signal: check.signal };

/** @typedef {{ timeout?: number, signal?: AbortSignal }} WaitOptions By default, the wait has no limit. */
export const WAIT = { timeout: check.wait, signal: check.signal };

/** @typedef {number | "default" | "quorum" | "if-possible"} Freshness A number is the greatest age. */
/** @typedef {{ freshness?: Freshness, copies?: number }} Tuning */
export const TUNING = { freshness: check.time("default", "quorum", "if-possible"), copies: check.count };

/**
 * @typedef {CallOptions & { revision?: bigint, local?: boolean, freshness?: Freshness, deferred?: boolean }} Read
 * `deferred` reads the copy of one node, with the writes that wait there.
 */
export const READ = { ...CALL, revision: check.integer, local: check.flag, freshness: TUNING.freshness, deferred: check.flag };

/** @typedef {{ prefix?: Data, from?: Data, to?: Data }} Range */
export const RANGE = { prefix: check.key, from: check.key, to: check.key };

/** @typedef {Range & { key?: Data }} Keys */
export const KEYS = { ...RANGE, key: check.key };

/** @typedef {{ limit?: number, page?: number }} Paging The most entries of the whole list, and of one request. */
export const PAGING = { limit: check.count, page: check.positive };

/** @typedef {CallOptions & { ttl?: number }} Write */
export const WRITE = { ...CALL, ttl: check.time("never") };

/** @typedef {{ ifVersion?: string, ifAbsent?: boolean }} Preconditions */
export const PRECONDITIONS = { ifVersion: check.version, ifAbsent: check.flag };

/**
 * Refuses options that contradict each other. A name has the same meaning in every method.
 * @param {Record<string, unknown>} options
 */
export function refuseContradictions(options) {
  check.excludes(options, "key", "prefix", "from", "to");
  check.excludes(options, "prefix", "from", "to");
  check.excludes(options, "folders", "from", "to");
  check.excludes(options, "ttl", "lease");
  check.excludes(options, "ifVersion", "ifAbsent");
  check.excludes(options, "deferred", "revision");
  if (options.freshness !== "default") check.excludes(options, "freshness", "local", "deferred");
}
