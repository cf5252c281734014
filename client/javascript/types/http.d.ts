import { DuetError } from "./error.js";
import type { Request } from "./transport.js";
export type Answer = {
    status: number;
    headers: Pick<Headers, "get">;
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
export type Delivery = {
    answer: Promise<Omit<Answer, "sentAt">>;
    abort: () => void;
    /**
     * Whether the request has certainly not been written to a connection.
     */
    isUnsent: () => boolean;
    end: () => void;
};
export type Message = {
    method: string;
    headers: Record<string, string>;
    body?: Uint8Array;
    streams?: boolean;
};
export type Sender = (address: string, target: string, message: Message) => Delivery;
/**
 * Returns a sender that uses `fetch`.
 * @param {typeof globalThis.fetch} [fetch]
 * @returns {Sender}
 */
export declare const fetchSender: (fetch?: typeof globalThis.fetch) => Sender;
/**
 * Sends a request. The time includes the whole body, and holds even with a `fetch` that ignores its signal.
 * @param {Sender} send
 * @param {string} address
 * @param {Request} request
 * @param {number} time
 * @returns {Promise<Outcome>}
 */
export declare function exchange(send: Sender, address: string, request: Request, time: number): Promise<Outcome>;
