/** The cluster's time, from the last answer and the steady clock. The date of this machine plays no part. */
export class ClusterClock {
  /** @type {number | null} */
  #offset = null;

  /** Whether a node has told the time. Only then does the cluster know `Duet-Before-Ms`, `after.T` and `_method`. */
  get isKnown() {
    return this.#offset !== null;
  }

  /** The milliseconds since 1970, or 0 while the time is not known. */
  get now() {
    return this.#offset === null ? 0 : Math.floor(this.#offset + performance.now());
  }

  /** @param {Pick<Headers, "get">} headers The headers of an answer. */
  observe(headers) {
    const time = Number(headers.get("duet-time-ms"));
    if (time > 0) this.#offset = time - performance.now();
  }
}
