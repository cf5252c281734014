import { Outbox } from "./outbox.js";
import { Slots } from "./slots.js";
import { UnsettledWrites } from "./unsettled.js";
import { Waiters } from "./waiting.js";
import type { ClusterClock } from "./clock.js";
import type { Request } from "./transport.js";
import type { Effect } from "./unsettled.js";
/** @import { ClusterClock } from "./clock.js" */
/** @import { Request } from "./transport.js" */
/** @import { Effect } from "./unsettled.js" */
/** The position of a client that knows nothing of a namespace. A node refuses it, and tells the true one. */
export declare const FIRST_POSITION = "0.0.0";
/**
 * Returns the token with which a write gets a stamp after a limit, unless the limit is 0.
 * @param {number} limit
 */
export declare const afterToken: (limit: number) => string[];
/** The numbers of a client's writes. */
declare class Writes {
    #private;
    /** @type {string | null} The position for the next write, or `null` if the namespace is eventual. */
    position: string | null;
    outbox: Outbox;
    /** The calls that wait for the end of a write. */
    ends: Waiters;
    /** Returns the number of a new write. */
    begin(): number;
    /** @param {number} number */
    end(number: number): void;
    /**
     * @param {number} number
     * @param {Effect} effect
     */
    abandon(number: number, effect: Effect): void;
    /**
     * Returns whether a late copy could follow a write. A write fences only the numbers below the oldest open one.
     * @param {Effect} effect
     */
    couldBeUndone({ keys, prefixes }: Effect): boolean;
    /**
     * Returns the headers with which a write runs at most once.
     * @param {number} number
     * @param {string} position
     */
    headers(number: number, position: string): {
        "idempotency-key": string;
        "duet-attempt": string;
    };
}
/** The writes that a client has made or seen. */
export declare class Session {
    #private;
    path: string;
    writes: Writes;
    unsettled: UnsettledWrites;
    /**
     * @param {string} path The path of the namespace.
     * @param {ClusterClock} clock
     * @param {{ writes: Writes, slots: ReturnType<typeof slotsOf> }} shared The state of all sessions in this namespace.
     */
    constructor(path: string, clock: ClusterClock, shared?: {
        writes: Writes;
        slots: ReturnType<typeof slotsOf>;
    });
    /** The tokens for the next request. */
    get tokens(): string[];
    /** The session for another process. */
    get text(): string;
    /**
     * Returns another session of the same client, which continues a text.
     * @param {string} text
     */
    separate(text: string): Session;
    /**
     * Runs a request as soon as the session and the namespace have room for it.
     * @template T
     * @param {Request} request
     * @param {number} deadline
     * @param {() => Promise<T>} send
     */
    inSlot<T>({ query, signal }: Request, deadline: number, send: () => Promise<T>): Promise<T>;
    /** Returns `null` if all tokens fit into one header, and otherwise as many as fit. */
    tokensToJoin(): string[] | null;
    /**
     * Replaces tokens by a text that covers them.
     * @param {string[]} covered
     * @param {string | null} [text]
     */
    answered(covered: string[], text?: string | null): void;
    /**
     * Remembers a write that is stamped before a limit, or never.
     * @param {Effect} effect
     * @param {number} limit
     */
    unanswered(effect: Effect, limit: number): void;
    /**
     * @param {object} watch
     * @param {string} token
     */
    watched(watch: object, token: string): void;
}
/** @param {number} count */
declare const slotsOf: (count: number) => {
    quorum: Slots;
    usual: Slots;
    local: Slots;
};
export {};
