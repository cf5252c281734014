// One HTTP request to one address.

import { Departure } from "./departure.js";
import { bytes, encodeQuery, span, text } from "./encoding.js";
import { DuetError, problem } from "./error.js";
import { EXPIRED, until } from "./waiting.js";

/** @import { Request } from "./transport.js" */

/**
 * @typedef {object} Answer
 * @property {number} status
 * @property {Pick<Headers, "get">} headers
 * @property {Uint8Array} body
 * @property {ReadableStream<Uint8Array> | null} stream
 * @property {number} sentAt The time of `performance.now()` at which the request was sent.
 */

/** @typedef {{ answer: Answer, error?: undefined } | { answer?: Answer, error: DuetError }} Outcome */

/**
 * @typedef {object} Delivery A request that is under way.
 * @property {Promise<Omit<Answer, "sentAt">>} answer
 * @property {() => void} abort
 * @property {() => boolean} isUnsent Whether the request has certainly not been written to a connection.
 * @property {() => void} end
 */

/** @typedef {{ method: string, headers: Record<string, string>, body?: Uint8Array, streams?: boolean }} Message */
/** @typedef {(address: string, target: string, message: Message) => Delivery} Sender */

/** A node refuses a longer URL without a reason. */
const LONGEST_URL = 65_536;

/**
 * Returns a sender that uses `fetch`.
 * @param {typeof globalThis.fetch} [fetch]
 * @returns {Sender}
 */
export const fetchSender = (fetch) => (address, target, { method, headers, body, streams }) => {
  const url = address + target;
  const connection = new AbortController();
  // A redirect must not take the request to another server, so it counts as an answer.
  const options = { method, headers: new Headers(headers), body, signal: connection.signal, redirect: "manual" };
  const departure = new Departure(url);
  const receive = async () => {
    const response = await (fetch ?? globalThis.fetch)(url, /** @type {RequestInit} */ (options));
    const whole = new Uint8Array(streams && response.ok ? [] : await response.arrayBuffer());
    return { status: response.status, headers: response.headers, body: whole, stream: response.body };
  };
  return { answer: receive(), abort: () => connection.abort(), isUnsent: () => departure.isUnsent, end: () => departure.end() };
};

/**
 * Sends a request. The time includes the whole body, and holds even with a `fetch` that ignores its signal.
 * @param {Sender} send
 * @param {string} address
 * @param {Request} request
 * @param {number} time
 * @returns {Promise<Outcome>}
 */
export async function exchange(send, address, request, time) {
  const { method, path, query, wait = 0, streams, signal } = request;
  signal?.throwIfAborted();

  // The node's own timeout says more than ours, so it comes first.
  const target = `${path}?${encodeQuery({ ...query, timeout: span(0.8 * time) })}`;
  if (address.length + target.length > LONGEST_URL) {
    return { error: new DuetError("invalid_request", "caller", `the URL would have more than ${LONGEST_URL} characters`) };
  }
  const body = request.body === undefined ? undefined : bytes(request.body);
  /** @type {Record<string, string>} */
  const headers = {};
  for (const [name, value] of Object.entries(request.headers ?? {})) if (value) headers[name] = value;

  const sentAt = performance.now();
  const delivery = send(address, target, { method, headers, body, streams });
  try {
    const received = await until(delivery.answer, sentAt + time + wait, signal);
    if (received === EXPIRED) throw new Error("no answer in time");

    const answer = { ...received, sentAt };
    const succeeded = (answer.status >= 200 && answer.status < 300) || answer.status === 304;
    return succeeded ? { answer } : { answer, error: problem(answer.status, text(answer.body)) };
  } catch (error) {
    delivery.abort();
    signal?.throwIfAborted();
    return { error: unreachable(address, error, delivery) };
  } finally {
    delivery.end();
  }
}

/**
 * @param {string} address
 * @param {any} error
 * @param {Delivery} delivery
 */
function unreachable(address, error, delivery) {
  // A host name with several addresses has an error for each one.
  const cause = error.cause ?? error;
  const isUnsent = delivery.isUnsent() || (cause.errors ?? [cause]).every(precedesSending);
  return new DuetError("unreachable", isUnsent ? "retry" : "unknown", `${address}: ${cause.message || cause.code}`);
}

/**
 * Returns whether an error of Node.js can only occur before a request is sent. A browser tells no cause.
 * @param {any} error
 */
const precedesSending = ({ syscall, code }) =>
  syscall === "connect" || syscall === "getaddrinfo" || /ECONNREFUSED|CONNECT_TIMEOUT|CERT|SIGNATURE/.test(code);
