import { Entry } from "./encoding.js";
import type { Data, Row } from "./encoding.js";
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
        lease?: string;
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
/**
 * @typedef {{ exists: { key: Data } }
 *   | { absent: { key: Data } }
 *   | { version: { key: Data, is: string } }
 *   | { value: { key: Data, is: Data } }
 *   | { has_member: { key: Data, member: Data } }
 *   | { lacks_member: { key: Data, member: Data } }
 *   | { at_least: { key: Data, field?: Data, number: number | bigint } }
 *   | { at_most: { key: Data, field?: Data, number: number | bigint } }} Condition
 */
/**
 * @typedef {{ get: { key: Data } }
 *   | { put: { key: Data, value: Data, ttl?: number, lease?: string } }
 *   | { delete: { key: Data } }
 *   | { delete_prefix: { prefix: Data } }
 *   | { add: { key: Data, field?: Data, amount: number | bigint, id?: Data } }
 *   | { get_counter: { key: Data } }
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
