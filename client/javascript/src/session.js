// The state of a client in one namespace.

import { toByteString } from "./encoding.js";
import { Outbox } from "./outbox.js";
import { Slots } from "./slots.js";
import { UnsettledWrites, unansweredTokens } from "./unsettled.js";
import { Waiters } from "./waiting.js";

/** @import { ClusterClock } from "./clock.js" */
/** @import { Request } from "./transport.js" */
/** @import { Effect } from "./unsettled.js" */

/** The position of a client that knows nothing of a namespace. A node refuses it, and tells the true one. */
export const FIRST_POSITION = "0.0.0";

/** The requests that are under way at a time. A session that waits for a dead node leaves room for other sessions. */
const SESSION_SLOTS = 64;
const NAMESPACE_SLOTS = 256;
/** The tokens of one request. nginx takes 8 kB for a header, and a node takes 256 tokens. */
const HEADER_BYTES = 6000;
const HEADER_TOKENS = 250;

const AFTER = /^after\.(\d{1,15})$/;
const ALL_KEYS = { keys: [], prefixes: [""] };

/**
 * Returns the token with which a write gets a stamp after a limit, unless the limit is 0.
 * @param {number} limit
 */
export const afterToken = (limit) => (limit ? [`after.${limit}`] : []);

/** The numbers of a client's writes. */
class Writes {
  /** @type {string | null} The position for the next write, or `null` if the namespace is eventual. */
  position = FIRST_POSITION;
  outbox = new Outbox();
  /** The calls that wait for the end of a write. */
  ends = new Waiters();
  #key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  #last = 0;
  /** @type {Set<number>} In ascending order. */
  #open = new Set();
  /** @type {Map<number, Effect>} The writes that their callers have left without a certain outcome. */
  #abandoned = new Map();

  /** Returns the number of a new write. */
  begin() {
    this.#open.add(++this.#last);
    return this.#last;
  }

  /** @param {number} number */
  end(number) {
    this.#open.delete(number);
    this.ends.notifyAll();
  }

  /**
   * @param {number} number
   * @param {Effect} effect
   */
  abandon(number, effect) {
    if (!effect.commutes) this.#abandoned.set(number, effect);
  }

  /**
   * Returns whether a late copy could follow a write. A write fences only the numbers below the oldest open one.
   * @param {Effect} effect
   */
  couldBeUndone({ keys, prefixes = [] }) {
    if (this.#abandoned.size === 0) return false;

    const [oldest = Infinity] = this.#open;
    for (const number of this.#abandoned.keys()) if (number < oldest) this.#abandoned.delete(number);
    const own = new Set(keys.map(toByteString));
    /** @param {Effect} late */
    const overlaps = (late) => prefixes.length > 0 || late.prefixes?.length || late.keys.some((key) => own.has(toByteString(key)));
    return this.#abandoned.values().some(overlaps);
  }

  /**
   * Returns the headers with which a write runs at most once.
   * @param {number} number
   * @param {string} position
   */
  headers(number, position) {
    const [oldest] = this.#open;
    return { "idempotency-key": this.#key, "duet-attempt": `${number} ${oldest} ${position}` };
  }
}

/** The writes that a client has made or seen. */
export class Session {
  /** @type {Set<string>} Requests that run side by side each bring a token. The next answer joins them. */
  #answers = new Set();
  /** @type {Map<object, string>} The last token of each watch. */
  #watches = new Map();
  #slots = slotsOf(SESSION_SLOTS);
  #clock;
  #shared;

  /**
   * @param {string} path The path of the namespace.
   * @param {ClusterClock} clock
   * @param {{ writes: Writes, slots: ReturnType<typeof slotsOf> }} shared The state of all sessions in this namespace.
   */
  constructor(path, clock, shared = { writes: new Writes(), slots: slotsOf(NAMESPACE_SLOTS) }) {
    this.#clock = clock;
    this.#shared = shared;
    this.path = path;
    this.writes = shared.writes;
    this.unsettled = new UnsettledWrites(clock);
  }

  /** The tokens for the next request. */
  get tokens() {
    if (this.#watches.size === 0) return [...this.#answers];
    return [...new Set([...this.#answers, ...this.#watches.values()])];
  }

  /** The session for another process. */
  get text() {
    return [...this.tokens, ...afterToken(this.unsettled.limitFor(ALL_KEYS))].join();
  }

  /**
   * Returns another session of the same client, which continues a text.
   * @param {string} text
   */
  separate(text) {
    const session = new Session(this.path, this.#clock, this.#shared);
    session.answered([], text);
    for (const token of tokensOf(text)) {
      const limit = AFTER.exec(token)?.[1];
      if (limit) session.unsettled.remember(ALL_KEYS, Number(limit));
    }
    return session;
  }

  /**
   * Runs a request as soon as the session and the namespace have room for it.
   * @template T
   * @param {Request} request
   * @param {number} deadline
   * @param {() => Promise<T>} send
   */
  inSlot({ query = {}, signal }, deadline, send) {
    const kind = slotKind(query);
    return this.#slots[kind].run(deadline, signal, () => this.#shared.slots[kind].run(deadline, signal, send));
  }

  /** Returns `null` if all tokens fit into one header, and otherwise as many as fit. */
  tokensToJoin() {
    const { tokens } = this;
    let length = 0;
    for (const [index, token] of tokens.entries()) {
      length += token.length + 1;
      if (length > HEADER_BYTES || index === HEADER_TOKENS) return tokens.slice(0, index);
    }
    return null;
  }

  /**
   * Replaces tokens by a text that covers them.
   * @param {string[]} covered
   * @param {string | null} [text]
   */
  answered(covered, text) {
    // Most answers bring nothing new: all of a strong namespace, and those of repeated reads.
    if (!text || (covered.length === 1 && covered[0] === text && this.#answers.has(text))) return;

    for (const token of covered) this.#answers.delete(token);
    for (const [watch, token] of this.#watches) if (covered.includes(token)) this.#watches.delete(watch);
    for (const token of tokensOf(text)) if (!AFTER.test(token)) this.#answers.add(token);
  }

  /**
   * Remembers a write that is stamped before a limit, or never.
   * @param {Effect} effect
   * @param {number} limit
   */
  unanswered(effect, limit) {
    if (!effect.commutes) this.unsettled.remember(effect, limit);
    const namespace = this.path.slice(this.path.lastIndexOf("/") + 1);
    for (const token of unansweredTokens(effect, limit, namespace)) this.#answers.add(token);
  }

  /**
   * @param {object} watch
   * @param {string} token
   */
  watched(watch, token) {
    this.#watches.set(watch, token);
  }
}

/** @param {string} text */
const tokensOf = (text) => text.split(/[\s,]+/).filter(Boolean);

/** @param {number} count */
const slotsOf = (count) => ({ quorum: new Slots(count), usual: new Slots(count), local: new Slots(count) });

/**
 * Separates the requests that work without a quorum from those that wait for one, in both modes.
 * @param {NonNullable<Request["query"]>} query
 */
function slotKind({ local, deferred, defer, freshness, copies }) {
  if (local || deferred || defer || freshness === "if-possible") return "local";
  return (freshness ?? "default") !== "default" || Number(copies) > 1 ? "quorum" : "usual";
}
