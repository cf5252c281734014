import { Entry } from "./encoding.js";
import type { Data, Row } from "./encoding.js";
import type { Lease } from "./lease.js";
import type { Lock } from "./lock.js";
export type Condition = {
    exists: {
        key: Data;
    };
} | {
    absent: {
        key: Data;
    };
} | {
    version: {
        key: Data;
        is: string;
    };
} | {
    value: {
        key: Data;
        is: Data;
    };
} | {
    holds: Lock;
} | {
    has_member: {
        key: Data;
        member: Data;
    };
} | {
    lacks_member: {
        key: Data;
        member: Data;
    };
} | {
    field: {
        key: Data;
        field: Data;
        is: Data;
    };
} | {
    lacks_field: {
        key: Data;
        field: Data;
    };
} | {
    at_least: {
        key: Data;
        field?: Data;
        number: number | bigint;
    };
} | {
    at_most: {
        key: Data;
        field?: Data;
        number: number | bigint;
    };
};
export type Step = {
    get: {
        key: Data;
    };
} | {
    put: {
        key: Data;
        value: Data;
        ttl?: number;
        lease?: Lease | string;
    };
} | {
    delete: {
        key: Data;
    };
} | {
    delete_prefix: {
        prefix: Data;
    };
} | {
    add: {
        key: Data;
        field?: Data;
        amount: number | bigint;
        id?: Data;
    };
} | {
    get_counter: {
        key: Data;
    };
} | {
    set_counter: {
        key: Data;
        number: number | bigint;
    };
} | {
    add_member: {
        key: Data;
        member: Data;
    };
} | {
    remove_member: {
        key: Data;
        member: Data;
    };
} | {
    get_field: {
        key: Data;
        field: Data;
    };
} | {
    set_field: {
        key: Data;
        field: Data;
        value: Data;
    };
} | {
    remove_field: {
        key: Data;
        field: Data;
    };
} | {
    expire: {
        key: Data;
        ttl: number | "never";
    };
};
export type BatchResult = {
    /**
     * Whether all conditions held.
     */
    held: boolean;
    version: string;
    /**
     * One for each step that ran.
     */
    results: {
        entry?: Entry;
        deleted?: number;
        more?: boolean;
    }[];
};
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
export declare const batchResult: (answer: {
    held: boolean;
    version: string;
    results: (Row & {
        deleted?: number;
        more?: boolean;
    })[];
}) => BatchResult;
/** A write that one node has synced. It has not run yet, and may be refused. */
export declare class Deferred {
    /** The name of the write, such as `3-17`. */
    ticket: string;
    /** @param {string} ticket */
    constructor(ticket: string);
}
export type DeferredWrite = {
    ticket: string;
    node: number;
    /**
     * The code of the refusal, such as `condition`. A write that waits has none.
     */
    reason?: string;
    /**
     * The reason, for people.
     */
    detail?: string;
    user?: string;
    /**
     * The time at which it was deferred, in milliseconds since 1970.
     */
    deferredMs: number;
    /**
     * As in the JSON of the HTTP API.
     */
    conditions: Record<string, any>[];
    steps: Record<string, any>[];
    otherwise: Record<string, any>[];
    /**
     * Whether the steps `otherwise` have run in place of the refused ones.
     */
    otherwiseRan: boolean;
    /**
     * The condition that does not hold, or the step that would replace an unseen value.
     */
    failed?: Record<string, any>;
};
export type Fate = {
    state: "waiting" | "booked" | "refused" | "dismissed";
    /**
     * The write, if it waits or is refused.
     */
    write?: DeferredWrite;
};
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
export declare function deferredWriteOf(found: any): DeferredWrite;
