import { timedOut } from "./error.js";
import { EXPIRED, until } from "./waiting.js";

/** A limit for the requests that are under way at a time. Further requests wait in order. */
export class Slots {
  #free;
  /** @type {Set<(value?: unknown) => void>} */
  #queue = new Set();

  /** @param {number} count */
  constructor(count) {
    this.#free = count;
  }

  /**
   * Runs a function in a slot. If no slot is free before the deadline, it throws `timed_out`.
   * @template T
   * @param {number} deadline
   * @param {AbortSignal | undefined} signal
   * @param {() => Promise<T>} work
   */
  async run(deadline, signal, work) {
    /** @type {(value?: unknown) => void} */
    let admit = () => {};
    try {
      if (this.#free > 0) {
        this.#free--;
      } else {
        const admitted = new Promise((resolve) => (admit = resolve));
        this.#queue.add(admit);
        if ((await until(admitted, deadline, signal)) === EXPIRED) throw timedOut("earlier requests for this namespace");
      }
      return await work();
    } finally {
      const hasSlot = !this.#queue.delete(admit);
      if (hasSlot) this.#release();
    }
  }

  #release() {
    const [admit] = this.#queue;
    if (this.#queue.delete(admit)) admit();
    else this.#free++;
  }
}
