import type { Data, Query } from "./encoding.js";
import type { Session } from "./session.js";
export type Options = {
    user?: string;
    /**
     * With it, the client logs in, and does so again when its token ends.
     */
    password?: string;
    token?: string;
    /**
     * The time for a request with all retries. Each attempt gets a third. Default: 15,000.
     */
    timeout?: number;
    /**
     * Another `fetch`, such as one that shows a certificate.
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
     * Whether it is sent again after it may have run. Default: only a GET.
     */
    repeat?: "always" | "numbered" | "idempotent" | "never";
    timeout?: number;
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
export type Answer = {
    status: number;
    headers: Headers;
    body: Uint8Array;
    stream: ReadableStream<Uint8Array> | null;
};
/** @type {(ms: number) => Promise<void>} */
export declare const pause: (ms: number) => Promise<void>;
export declare class Transport {
    #private;
    /**
     * @param {string[]} addresses
     * @param {Options} options
     */
    constructor(addresses: string[], options: Options);
    /**
     * @param {Request} request
     * @returns {Promise<Answer>}
     */
    send(request: Request): Promise<Answer>;
    /**
     * @param {Request} request
     * @returns {Promise<any>}
     */
    json(request: Request): Promise<any>;
    /**
     * Lets the next request begin with another node.
     * @param {number} failed
     */
    rotate(failed?: number): void;
}
