// The state of a client in one namespace.

/** The numbers of a client's writes. */
class Writes {
  /** @type {string | null} The position for the next write, or `null` if the namespace is eventual. */
  position = "0.0.0";
  /** @type {{ node: number } | null} The node where writes of this client may still wait, as an index into its addresses. */
  outbox = null;
  #key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  #last = 0;
  /** @type {Set<number>} In ascending order. */
  #open = new Set();

  /** Returns the number of a new write. */
  begin() {
    this.#open.add(++this.#last);
    return this.#last;
  }

  /** @param {number} number */
  end(number) {
    this.#open.delete(number);
  }

  /**
   * Notes the answer to a write that may be deferred.
   * @param {number} node
   * @param {boolean} isDeferred
   * @param {Writes["outbox"] | undefined} before The outbox when the write was sent.
   */
  submitted(node, isDeferred, before) {
    if (isDeferred) this.outbox = { node };
    // A node runs such a write at once only if no earlier write waits.
    else if (before === this.outbox && before?.node === node) this.outbox = null;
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
  /** @type {Map<object, string>} The last token of each watch, the newest at the end. */
  #watches = new Map();

  /** @param {Writes} writes */
  constructor(writes = new Writes()) {
    this.writes = writes;
  }

  /** The tokens for the next request. Those of very many watches take several requests. */
  get tokens() {
    return [...this.#answers, ...[...new Set(this.#watches.values())].slice(-128)];
  }

  /**
   * Returns another session of the same client.
   * @param {string} text
   */
  separate(text) {
    const session = new Session(this.writes);
    session.answered([], text);
    return session;
  }

  /**
   * Replaces tokens by a text that covers them.
   * @param {string[]} covered
   * @param {string | null} text
   */
  answered(covered, text) {
    if (!text) return;
    for (const token of covered) this.#answers.delete(token);
    for (const [watch, token] of this.#watches) if (covered.includes(token)) this.#watches.delete(watch);
    for (const token of text.split(",")) this.#answers.add(token.trim());
  }

  /**
   * @param {object} watch
   * @param {string} token
   */
  watched(watch, token) {
    this.#watches.delete(watch);
    this.#watches.set(watch, token);
  }
}
