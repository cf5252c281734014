// The server-sent events of a watch, through any number of connections.

import { Entry } from "./encoding.js";
import { DuetError, isPassing, problem, timedOut } from "./error.js";
import { EXPIRED, onAbort, pause, until } from "./waiting.js";

/** @import { Request, Transport } from "./transport.js" */
/** @import { WatchEvent } from "./watch.js" */

/**
 * @typedef {object} Group Events that share a cursor, such as those of a transaction.
 * @property {WatchEvent[]} events
 * @property {string} id
 * @property {boolean} confirms Whether the node is known to get changes. Even a node that is cut off begins a stream with an empty group.
 * @property {number} age The age of the node's copy. It is 0 unless the node is cut off.
 */

/** A node sends something at least every 30 seconds. */
const SILENCE = 35_000;
const RECONNECT_PAUSE = 100;

/** The groups of events for a watch, a mirror or a lock. Only the request's signal, `close` or a final error ends them. */
export class Changes {
  #transport;
  #request;
  #cursor;
  #closed = new AbortController();
  #stopListening = () => {};
  #groups = this.#follow();
  /** The deadline of a caller that waits for the beginning. */
  #deadline = Infinity;

  /**
   * @param {Transport} transport
   * @param {Request} request
   * @param {string} [after]
   */
  constructor(transport, request, after) {
    this.#transport = transport;
    this.#request = request;
    this.#cursor = after;
    this.#stopListening = onAbort(request.signal, () => this.close());
  }

  get isClosed() {
    return this.#closed.signal.aborted;
  }

  /** Returns the next group, or `null` after `close`. It waits through every outage. */
  async next() {
    return (await this.#groups.next()).value ?? null;
  }

  /**
   * Returns the next group. If none comes before the deadline, it closes the stream and throws the cause.
   * @param {number} deadline
   */
  async nextBefore(deadline) {
    this.#deadline = deadline;
    const group = await this.next();
    this.#deadline = Infinity;

    if (!group) throw this.#request.signal?.reason;
    return group;
  }

  close() {
    this.#stopListening();
    this.#closed.abort();
  }

  /** @returns {AsyncGenerator<Group, void>} */
  async *#follow() {
    try {
      for (;;) {
        try {
          yield* this.#connect();
        } catch (error) {
          const isCutOff = this.#deadline < Infinity && error instanceof DuetError && error.code === "no_quorum";
          if (isCutOff || !isPassing(error) || performance.now() + RECONNECT_PAUSE >= this.#deadline) throw error;
        }
        await pause(RECONNECT_PAUSE, this.#closed.signal);
      }
    } catch (error) {
      if (!this.isClosed) throw error;
    } finally {
      this.close();
    }
  }

  /** Returns the groups of one connection. The events of a broken group come again, so it drops them. */
  async *#connect() {
    const { signal } = this.#closed;
    // A proxy that compresses would hold events back.
    const headers = { "last-event-id": this.#cursor, accept: "text/event-stream", "accept-encoding": "identity" };
    const { stream, node } = await this.#transport.send({ ...this.#request, headers, streams: true, signal, deadline: this.#deadline });
    if (!stream) return;

    const reader = stream.getReader();
    const disconnect = () => void reader.cancel().catch(() => {});
    const stopListening = onAbort(signal, disconnect);
    try {
      /** @type {WatchEvent[]} */
      const events = [];
      let isFirst = true;
      for await (const { event: kind, data, session, id, age = "0" } of messages(() => this.#read(reader))) {
        if (kind === "problem") {
          const error = problem(500, data);
          // The next request logs in again, if it can.
          if (error.code === "invalid_token") return;
          throw error;
        }

        events.push(...eventOf(kind, data));
        if (session) this.#request.session?.watched(this, session);
        if (id) {
          this.#cursor = id;
          yield { confirms: events.length > 0 || !isFirst, events: events.splice(0), id, age: age === "unknown" ? Infinity : Number(age) };
          isFirst = false;
        }
      }
    } finally {
      stopListening();
      disconnect();
      if (!this.isClosed) this.#transport.addresses.avoid(this.#request.path, node);
    }
  }

  /**
   * Returns the next bytes, or nothing at the end of the connection.
   * @param {ReadableStreamDefaultReader<Uint8Array>} reader
   */
  async #read(reader) {
    // At the beginning, a silent node must leave time to ask another one.
    const attempt = (this.#request.timeout ?? this.#transport.timeout) / 3;
    const silence = this.#deadline === Infinity ? SILENCE : Math.min(SILENCE, attempt);
    const reading = reader.read().catch(() => undefined);
    const chunk = await until(reading, Math.min(this.#deadline, performance.now() + silence));

    if (chunk === EXPIRED || performance.now() >= this.#deadline) throw timedOut("the events of a watch");
    return chunk?.value;
  }
}

/**
 * Returns the fields of each server-sent event.
 * @param {() => Promise<Uint8Array | undefined>} read
 * @returns {AsyncGenerator<Record<string, string>>}
 */
async function* messages(read) {
  const decoder = new TextDecoder();
  /** @type {[string, string][]} */
  const fields = [];
  let rest = "";
  for (let chunk = await read(); chunk; chunk = await read()) {
    const lines = decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";

    for (const line of lines) {
      const colon = line.indexOf(": ");
      if (line) fields.push([line.slice(0, colon), line.slice(colon + 2)]);
      else yield Object.fromEntries(fields.splice(0));
    }
  }
}

/**
 * Returns the event of a message, or none for `progress`.
 * @param {string} kind
 * @param {string} data
 * @returns {WatchEvent[]}
 */
function eventOf(kind, data) {
  if (kind === "complete" || kind === "restarted") return [{ kind }];
  const hasEntry = kind === "put" || kind === "delete" || kind === "present" || kind === "cleared";
  return hasEntry ? [{ kind, entry: new Entry(JSON.parse(data)) }] : [];
}
