import { DuetError } from "./error.js";
import type { Request } from "./transport.js";
export type Answer = {
    status: number;
    headers: Headers;
    body: Uint8Array;
    stream: ReadableStream<Uint8Array> | null;
    /**
     * The time of `performance.now()` at which the request was sent.
     */
    sentAt: number;
};
export type Outcome = {
    answer: Answer;
    error?: undefined;
} | {
    answer?: Answer;
    error: DuetError;
};
/** @import { Request } from "./transport.js" */
/**
 * @typedef {object} Answer
 * @property {number} status
 * @property {Headers} headers
 * @property {Uint8Array} body
 * @property {ReadableStream<Uint8Array> | null} stream
 * @property {number} sentAt The time of `performance.now()` at which the request was sent.
 */
/** @typedef {{ answer: Answer, error?: undefined } | { answer?: Answer, error: DuetError }} Outcome */
/**
 * Sends a request. The time includes the whole body, and holds even with a `fetch` that ignores its signal.
 * @param {typeof globalThis.fetch} fetch
 * @param {string} address
 * @param {Request} request
 * @param {number} time
 * @returns {Promise<Outcome>}
 */
export declare function exchange(fetch: typeof globalThis.fetch, address: string, request: Request, time: number): Promise<Outcome>;
