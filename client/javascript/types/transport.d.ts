import { Addresses } from "./addresses.js";
import { ClusterClock } from "./clock.js";
import { Credentials } from "./credentials.js";
import type { Data, Query } from "./encoding.js";
import type { Answer } from "./http.js";
import type { Session } from "./session.js";
import type { Effect } from "./unsettled.js";
export type Options = {
    user?: string;
    /**
     * With it, the client logs in, and does so again when its token ends.
     */
    password?: string;
    token?: string;
    /**
     * The time for a call with all its waits and retries. Each attempt gets a third. Default: 15,000.
     */
    timeout?: number;
    /**
     * A `fetch` for all requests. By default, Node.js uses its faster `http`.
     */
    fetch?: typeof fetch;
};
export type Request = {
    method: string;
    path: string;
    query?: Query;
    headers?: Record<string, string | false | undefined>;
    body?: Data;
    session?: Session;
    /**
     * The data that the request writes.
     */
    effect?: Effect;
    /**
     * Whether a success without a position means that the namespace is eventual.
     */
    tellsMode?: boolean;
    /**
     * Whether a numbered write fails as `unsupported` in an eventual namespace.
     */
    needsStrong?: boolean;
    /**
     * Whether it is sent again after it may have run.
     * By default, only a GET is.
     */
    repeat?: "always" | "numbered" | "idempotent" | "never";
    timeout?: number;
    /**
     * The end of a call that has several requests.
     */
    deadline?: number;
    /**
     * The time for which the server may hold it.
     */
    wait?: number;
    /**
     * Whether the caller reads the body.
     */
    streams?: boolean;
    signal?: AbortSignal;
    /**
     * Gets each answer, also that with an error.
     */
    onAnswer?: (answer: Answer) => void;
};
/** @import { Data, Query } from "./encoding.js" */
/** @import { Answer } from "./http.js" */
/** @import { Session } from "./session.js" */
/** @import { Effect } from "./unsettled.js" */
/**
 * @typedef {object} Options
 * @property {string} [user]
 * @property {string} [password] With it, the client logs in, and does so again when its token ends.
 * @property {string} [token]
 * @property {number} [timeout] The time for a call with all its waits and retries. Each attempt gets a third. Default: 15,000.
 * @property {typeof fetch} [fetch] A `fetch` for all requests. By default, Node.js uses its faster `http`.
 */
/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Query} [query]
 * @property {Record<string, string | false | undefined>} [headers]
 * @property {Data} [body]
 * @property {Session} [session]
 * @property {Effect} [effect] The data that the request writes.
 * @property {boolean} [tellsMode] Whether a success without a position means that the namespace is eventual.
 * @property {boolean} [needsStrong] Whether a numbered write fails as `unsupported` in an eventual namespace.
 * @property {"always" | "numbered" | "idempotent" | "never"} [repeat] Whether it is sent again after it may have run.
 *   By default, only a GET is.
 * @property {number} [timeout]
 * @property {number} [deadline] The end of a call that has several requests.
 * @property {number} [wait] The time for which the server may hold it.
 * @property {boolean} [streams] Whether the caller reads the body.
 * @property {AbortSignal} [signal]
 * @property {(answer: Answer) => void} [onAnswer] Gets each answer, also that with an error.
 */
/** The parts that all requests of a client share. */
export declare class Transport {
    addresses: Addresses;
    /** @type {Credentials} */
    credentials: Credentials;
    clock: ClusterClock;
    timeout: number;
    sender: import("./http.js").Sender;
    /**
     * @param {string | string[]} addresses
     * @param {Options} options
     */
    constructor(addresses: string | string[], options: Options);
    /**
     * Returns the deadline of a call that begins now.
     * @param {{ timeout?: number }} options
     */
    deadline({ timeout }: {
        timeout?: number;
    }): number;
    /**
     * @param {Request} request
     * @returns {Promise<Answer & { node: number }>}
     */
    send(request: Request): Promise<Answer & {
        node: number;
    }>;
    /** @param {Request} request */
    json(request: Request): Promise<any>;
}
