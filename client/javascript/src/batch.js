// The steps, conditions and results of batches. They have the names of the HTTP API.

import { Entry } from "./encoding.js";

/** @import { Data, Row } from "./encoding.js" */
/** @import { Lease } from "./lease.js" */
/** @import { Lock } from "./lock.js" */

/**
 * @typedef {{ exists: { key: Data } }
 *   | { absent: { key: Data } }
 *   | { version: { key: Data, is: string } }
 *   | { value: { key: Data, is: Data } }
 *   | { holds: Lock }
 *   | { has_member: { key: Data, member: Data } }
 *   | { lacks_member: { key: Data, member: Data } }
 *   | { field: { key: Data, field: Data, is: Data } }
 *   | { lacks_field: { key: Data, field: Data } }
 *   | { at_least: { key: Data, field?: Data, number: number | bigint } }
 *   | { at_most: { key: Data, field?: Data, number: number | bigint } }} Condition
 */

/**
 * @typedef {{ get: { key: Data } }
 *   | { put: { key: Data, value: Data, ttl?: number, lease?: Lease | string } }
 *   | { delete: { key: Data } }
 *   | { delete_prefix: { prefix: Data } }
 *   | { add: { key: Data, field?: Data, amount: number | bigint, id?: Data } }
 *   | { get_counter: { key: Data } }
 *   | { set_counter: { key: Data, number: number | bigint } }
 *   | { add_member: { key: Data, member: Data } }
 *   | { remove_member: { key: Data, member: Data } }
 *   | { get_field: { key: Data, field: Data } }
 *   | { set_field: { key: Data, field: Data, value: Data } }
 *   | { remove_field: { key: Data, field: Data } }
 *   | { expire: { key: Data, ttl: number | "never" } }} Step
 */

/**
 * @typedef {object} BatchResult
 * @property {boolean} held Whether all conditions held.
 * @property {string} version
 * @property {{ entry?: Entry, deleted?: number, more?: boolean }[]} results One for each step that ran.
 */

/**
 * @param {{ held: boolean, version: string, results: (Row & { deleted?: number, more?: boolean })[] }} answer
 * @returns {BatchResult}
 */
export const batchResult = (answer) => ({ ...answer, results: answer.results.map((row) => ("value" in row ? { entry: new Entry(row) } : row)) });

/** A write that one node has synced. It has not run yet, and may be refused. */
export class Deferred {
  /** @param {string} ticket */
  constructor(ticket) {
    /** The name of the write, such as `3-17`. */
    this.ticket = ticket;
  }
}

/**
 * @typedef {object} DeferredWrite A write that waits or was refused.
 * @property {string} ticket
 * @property {number} node
 * @property {string} [reason] The code of the refusal, such as `condition`. A write that waits has none.
 * @property {string} [detail] The reason, for people.
 * @property {string} [user]
 * @property {number} deferredMs The time at which it was deferred, in milliseconds since 1970.
 * @property {Record<string, any>[]} conditions As in the JSON of the HTTP API.
 * @property {Record<string, any>[]} steps
 * @property {Record<string, any>[]} otherwise
 * @property {boolean} otherwiseRan Whether the steps `otherwise` have run in place of the refused ones.
 * @property {Record<string, any>} [failed] The condition that does not hold, or the step that would replace an unseen value.
 */

/**
 * @typedef {object} Fate What has become of a ticket.
 * @property {"waiting" | "booked" | "refused" | "dismissed"} state
 * @property {DeferredWrite} [write] The write, if it waits or is refused.
 */

/**
 * @param {any} found
 * @returns {DeferredWrite}
 */
export function deferredWriteOf(found) {
  const { ticket, node, reason, detail, user, deferred_ms: deferredMs, if: conditions, then: steps, failed } = found;
  const { else: otherwise = [], else_ran: otherwiseRan = false } = found;
  return { ticket, node, reason, detail, user, deferredMs, conditions, steps, otherwise, otherwiseRan, failed };
}
