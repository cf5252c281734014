// Sends a request to one node after another, as long as that is safe. docs/http.md has the rules.

import { bytes, encodeQuery, span, text } from "./encoding.js";
import { DuetError, isPassing, problem } from "./error.js";

/** @import { Data, Query } from "./encoding.js" */
/** @import { Session } from "./session.js" */

/**
 * @typedef {object} Options
 * @property {string} [user]
 * @property {string} [password] With it, the client logs in, and does so again when its token ends.
 * @property {string} [token]
 * @property {number} [timeout] The time for a request with all retries. Each attempt gets a third. Default: 15,000.
 * @property {typeof fetch} [fetch] Another `fetch`, such as one that shows a certificate.
 */

/**
 * @typedef {object} Request
 * @property {string} method
 * @property {string} path
 * @property {Query} [query]
 * @property {Record<string, string | false | undefined>} [headers]
 * @property {Data} [body]
 * @property {Session} [session]
 * @property {"always" | "numbered" | "idempotent" | "never"} [repeat] Whether it is sent again after it may have run. Default: only a GET.
 * @property {number} [timeout]
 * @property {number} [wait] The time for which the server may hold it.
 * @property {boolean} [streams] Whether the caller reads the body.
 * @property {AbortSignal} [signal]
 * @property {(answer: Answer) => void} [onAnswer] Gets each answer, also that with an error.
 */

/** @typedef {{ status: number, headers: Headers, body: Uint8Array, stream: ReadableStream<Uint8Array> | null }} Answer */

/** Requests of sessions that are sent at a time. This limits the tokens of a session, too. */
const IN_FLIGHT = 64;
const LOGIN = "/v1/login";

/** @type {(ms: number) => Promise<void>} */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export class Transport {
  #addresses;
  #options;
  #current = 0;
  /** @type {Promise<string> | undefined} */
  #login;
  #free = IN_FLIGHT;
  /** @type {((value?: unknown) => void)[]} */
  #waiting = [];

  /**
   * @param {string[]} addresses
   * @param {Options} options
   */
  constructor(addresses, options) {
    if (addresses.length === 0 || !addresses.every((address) => /^https?:\/\/./.test(address))) {
      throw new TypeError("a client needs addresses such as http://127.0.0.1:7480");
    }
    if ((options.user === undefined) !== (options.password === undefined) || options.token === "") {
      throw new TypeError("give both a user and a password, or a token that is not empty");
    }
    this.#addresses = addresses.map((address) => new URL(address).href.replace(/\/$/, ""));
    this.#options = options;
  }

  /**
   * @param {Request} request
   * @returns {Promise<Answer>}
   */
  async send(request) {
    const { session } = request;
    if (!session) return this.#retry(request, 0);
    if (this.#free-- <= 0) await new Promise((resolve) => this.#waiting.push(resolve));
    const number = request.repeat === "numbered" ? session.writes.begin() : 0;
    try {
      return await this.#retry(request, number);
    } finally {
      session.writes.end(number);
      this.#free++;
      this.#waiting.shift()?.();
    }
  }

  /**
   * @param {Request} request
   * @returns {Promise<any>}
   */
  async json(request) {
    const { body } = await this.send(request);
    return body.length ? JSON.parse(text(body)) : null;
  }

  /**
   * Lets the next request begin with another node.
   * @param {number} failed
   */
  rotate(failed = this.#current) {
    if (failed === this.#current) this.#current = (failed + 1) % this.#addresses.length;
  }

  /**
   * @param {Request} request
   * @param {number} number
   * @returns {Promise<Answer>}
   */
  async #retry(request, number) {
    const { session, repeat = request.method === "GET" ? "always" : "never", timeout = this.#options.timeout ?? 15_000 } = request;
    const deadline = performance.now() + timeout;
    let position = number ? session?.writes.position : null;
    let mayHaveRun = false;
    const mayDefer = Boolean(request.query?.defer);
    let node = this.#current;
    for (let round = 0; ; round++) {
      const outbox = mayDefer || request.query?.deferred ? session?.writes.outbox : null;
      // Only the same node knows whether it has deferred the earlier copy.
      const isRepeated = mayDefer && mayHaveRun;
      if (!isRepeated) node = outbox?.node ?? this.#current;
      const query = isRepeated ? { ...request.query, defer: "repeated" } : request.query;
      const shown = session?.tokens ?? [];
      const headers = { ...request.headers, "duet-session": shown.join(), ...(position && session?.writes.headers(number, position)) };
      const { answer, error } = await this.#attempt(this.#addresses[node], { ...request, query, headers }, Math.min(timeout / 3, 60_000));
      if (answer) request.onAnswer?.(answer);
      // After `epoch_changed`, no copy has run. After `session_expired`, only this copy is known not to have.
      const isOutdated = position && (error?.code === "epoch_changed" || (error?.code === "session_expired" && !mayHaveRun));
      if (session && answer) {
        session.answered(shown, answer.headers.get("duet-session"));
        if (!error || isOutdated) session.writes.position = answer.headers.get("duet-position");
      }
      if (!error && mayDefer) session?.writes.submitted(node, answer.status === 202, outbox);
      if (!error) return answer;
      if (isOutdated) [position, mayHaveRun] = [session?.writes.position, false];
      else if (isPassing(error)) this.rotate(node);
      mayHaveRun ||= error.kind === "unknown" && repeat !== "always";
      const backoff = round < this.#addresses.length ? 0 : Math.min(500, 10 * 2 ** round) * (0.5 + Math.random() / 2);
      const delay = answer?.status === 429 ? 1000 * Number(answer.headers.get("retry-after")) : backoff;
      const isSafe = !mayHaveRun || repeat === "idempotent" || (position && error.code !== "session_expired");
      if (!isPassing(error) || !isSafe || performance.now() + delay >= deadline) {
        // A node that is down must not hold the client while the others have a quorum.
        if (session && outbox && mayDefer && error.code === "unreachable") session.writes.outbox = null;
        throw finalError(error, mayHaveRun);
      }
      if (delay) await pause(delay);
    }
  }

  /**
   * @param {string} address
   * @param {Request} request
   * @param {number} time
   * @returns {Promise<{ answer: Answer, error?: undefined } | { answer?: Answer, error: DuetError }>}
   */
  async #attempt(address, request, time) {
    const { user, password } = this.#options;
    const logIn = () => this.json({ method: "POST", path: LOGIN, body: JSON.stringify({ user, password }), repeat: "always" });
    const login = password === undefined || request.path === LOGIN ? undefined : (this.#login ??= logIn().then(({ token }) => token));
    const forget = () => login === this.#login && (this.#login = undefined);
    const token = await login?.catch((/** @type {DuetError} */ error) => (forget(), error));
    if (typeof token === "object") return { error: token };
    const answer = await this.#fetch(address, request, token ?? this.#options.token, time);
    if (answer instanceof DuetError) return { error: answer };
    if (answer.status < 300 || answer.status === 304) return { answer };
    const error = problem(answer.status, text(answer.body));
    if (login && error.code === "invalid_token") {
      forget();
      error.kind = "retry";
    }
    return { answer, error };
  }

  /**
   * @param {string} address
   * @param {Request} request
   * @param {string | undefined} token
   * @param {number} time
   * @returns {Promise<Answer | DuetError>}
   */
  async #fetch(address, { method, path, query, headers, body, wait = 0, streams, signal }, token, time) {
    // The node's own timeout says more than ours, so it comes first.
    const url = `${address}${path}?${encodeQuery({ ...query, timeout: span(0.8 * time) })}`;
    const lines = new Headers(token ? { authorization: `Bearer ${token}` } : {});
    for (const [name, value] of Object.entries(headers ?? {})) if (value) lines.set(name, value);
    const content = /** @type {BodyInit | undefined} */ (body === undefined ? body : bytes(body));
    const late = new AbortController();
    const timer = setTimeout(() => late.abort(new Error("no answer in time")), time + wait);
    try {
      const either = signal ? AbortSignal.any([signal, late.signal]) : late.signal;
      const response = await (this.#options.fetch ?? fetch)(url, { method, headers: lines, body: content, signal: either, redirect: "error" });
      const whole = new Uint8Array(streams && response.ok ? [] : await response.arrayBuffer());
      return { status: response.status, headers: response.headers, body: whole, stream: response.body };
    } catch (/** @type {any} */ error) {
      signal?.throwIfAborted();
      // Only Node.js tells that the request was not sent.
      const { syscall, code, message } = error.cause ?? error;
      const isUnsent = syscall === "connect" || syscall === "getaddrinfo" || /ECONNREFUSED|CONNECT_TIMEOUT|CERT|SIGNATURE/.test(code);
      return new DuetError("unreachable", isUnsent ? "retry" : "unknown", `${address}: ${message || code}`);
    } finally {
      clearTimeout(timer);
    }
  }
}

/**
 * Returns the error for the caller. If a copy may have run, it never says that nothing was done.
 * @param {DuetError} error
 * @param {boolean} mayHaveRun
 */
function finalError(error, mayHaveRun) {
  // A failed comparison is remembered, so it is the answer to every copy.
  if (mayHaveRun && error.code !== "compare_failed") return new DuetError("outcome_unknown", "unknown", `the write may have run: ${error.message}`);
  return error.kind === "unknown" ? new DuetError(error.code, "retry", error.message) : error;
}
