import { Entry } from "./encoding.js";
import { isPassing, problem } from "./error.js";
import { pause } from "./transport.js";

/** @import { Request, Transport } from "./transport.js" */

/** @typedef {{ kind: "put" | "delete" | "present" | "cleared", entry: Entry } | { kind: "complete" | "restarted", entry?: undefined }} WatchEvent */

/** A node sends something at least every 30 seconds. */
const SILENCE = 35_000;

/** The changes of some keys, for `for await`. The watch continues through outages and switches. */
export class Watch {
  #transport;
  #request;
  #closed = new AbortController();
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;
  #groups = this.#follow();
  /** @type {{ events: WatchEvent[], id: string } | void} */
  #first = undefined;

  /**
   * @param {Transport} transport
   * @param {Request} request
   * @param {string} [after]
   */
  constructor(transport, request, after) {
    this.#transport = transport;
    this.#request = request;
    /** A later watch with this as `after` misses no event. It can repeat the last ones. */
    this.cursor = after;
  }

  /** Waits for the first position. `Namespace.watch` calls this. */
  async start() {
    this.#first = (await this.#groups.next()).value;
    if (this.#first?.events.length === 0) this.cursor = this.#first.id;
    return this;
  }

  /** Ends the watch and its loop. Leaving the loop does so, too. */
  close() {
    this.#closed.abort();
    this.#disconnect();
  }

  /** @returns {AsyncGenerator<WatchEvent, void>} */
  async *[Symbol.asyncIterator]() {
    try {
      for (let group = this.#first; group && !this.#closed.signal.aborted; group = (await this.#groups.next()).value) {
        yield* group.events;
        this.cursor = group.id;
      }
    } finally {
      this.close();
    }
  }

  /** Returns the events up to each id. Those of a broken group come again, so they are dropped. */
  async *#follow() {
    const { signal } = this.#closed;
    while (!signal.aborted) {
      try {
        const { stream } = await this.#transport.send({ ...this.#request, headers: { "last-event-id": this.cursor }, streams: true, signal });
        this.#reader = stream?.getReader();
        /** @type {WatchEvent[]} */
        const events = [];
        for await (const { event: kind, data, session, id } of this.#messages()) {
          // The next request logs in again, if it can.
          if (kind === "problem" && problem(500, data).code !== "invalid_token") throw problem(500, data);
          if (kind === "complete" || kind === "restarted") events.push({ kind });
          if (kind === "put" || kind === "delete" || kind === "present" || kind === "cleared") events.push({ kind, entry: new Entry(JSON.parse(data)) });
          if (session) this.#request.session?.watched(this, session);
          if (id) yield { events: events.splice(0), id };
        }
      } catch (error) {
        if (!signal.aborted && !(this.#reader && isPassing(error))) throw error;
      } finally {
        this.#disconnect();
      }
      if (signal.aborted) return;
      this.#transport.rotate();
      await pause(100);
    }
  }

  /** @returns {AsyncGenerator<Record<string, string>>} The fields of each event, until the connection ends. */
  async *#messages() {
    const decoder = new TextDecoder();
    /** @type {[string, string][]} */
    const fields = [];
    for (let rest = ""; ; ) {
      const timer = setTimeout(() => this.#disconnect(), SILENCE);
      const chunk = await this.#reader?.read().catch(() => undefined);
      clearTimeout(timer);
      if (!chunk?.value) return;
      const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines) {
        const colon = line.indexOf(": ");
        if (line) fields.push([line.slice(0, colon), line.slice(colon + 2)]);
        else yield Object.fromEntries(fields.splice(0));
      }
    }
  }

  #disconnect() {
    this.#reader?.cancel().catch(() => undefined);
  }
}
