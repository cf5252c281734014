// One HTTP request to one address.

import { Departure } from "./departure.js";
import { bytes, encodeQuery, span, text } from "./encoding.js";
import { DuetError, problem } from "./error.js";
import { EXPIRED, until } from "./waiting.js";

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
export async function exchange(fetch, address, request, time) {
  const { method, path, query, wait = 0, streams, signal } = request;
  signal?.throwIfAborted();

  // The node's own timeout says more than ours, so it comes first.
  const url = `${address}${path}?${encodeQuery({ ...query, timeout: span(0.8 * time) })}`;
  const body = /** @type {BodyInit | undefined} */ (request.body === undefined ? undefined : bytes(request.body));
  const headers = new Headers();
  for (const [name, value] of Object.entries(request.headers ?? {})) if (value) headers.set(name, value);

  const connection = new AbortController();
  const departure = new Departure(url);
  const sentAt = performance.now();
  const receive = async () => {
    // A redirect must not take the request to another server, so it counts as an answer.
    const response = await fetch(url, { method, headers, body, signal: connection.signal, redirect: "manual" });
    const whole = new Uint8Array(streams && response.ok ? [] : await response.arrayBuffer());
    return { status: response.status, headers: response.headers, body: whole, stream: response.body, sentAt };
  };

  try {
    const answer = await until(receive(), sentAt + time + wait, signal);
    if (answer === EXPIRED) throw new Error("no answer in time");

    const succeeded = (answer.status >= 200 && answer.status < 300) || answer.status === 304;
    return succeeded ? { answer } : { answer, error: problem(answer.status, text(answer.body)) };
  } catch (error) {
    connection.abort();
    signal?.throwIfAborted();
    return { error: unreachable(address, error, departure) };
  } finally {
    departure.end();
  }
}

/**
 * @param {string} address
 * @param {any} error
 * @param {Departure} departure
 */
function unreachable(address, error, departure) {
  // A host name with several addresses has an error for each one.
  const cause = error.cause ?? error;
  const isUnsent = departure.isUnsent || (cause.errors ?? [cause]).every(precedesSending);
  return new DuetError("unreachable", isUnsent ? "retry" : "unknown", `${address}: ${cause.message || cause.code}`);
}

/**
 * Returns whether an error of Node.js can only occur before a request is sent. A browser tells no cause.
 * @param {any} error
 */
const precedesSending = ({ syscall, code }) =>
  syscall === "connect" || syscall === "getaddrinfo" || /ECONNREFUSED|CONNECT_TIMEOUT|CERT|SIGNATURE/.test(code);
