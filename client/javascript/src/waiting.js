// Waits that end at a deadline or with a signal. A deadline is a time of `performance.now()`.

/** The longest time of a timer. A longer timer would fire at once. */
export const LONGEST_TIMER = 2 ** 31 - 1;

/** The result of a wait whose deadline has come first. */
export const EXPIRED = Symbol("expired");

/** @type {WeakMap<AbortSignal, Set<() => void>>} Node.js warns of a signal with many listeners, so all calls share one. */
const callbacksOfSignals = new WeakMap();

/**
 * Calls a function when a signal aborts, or at once if it has aborted. Returns a function that cancels this.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} callback
 * @returns {() => void}
 */
export function onAbort(signal, callback) {
  if (signal?.aborted) callback();
  if (!signal || signal.aborted) return () => {};

  const callbacks = callbacksOfSignals.get(signal) ?? new Set();
  if (!callbacksOfSignals.has(signal)) {
    callbacksOfSignals.set(signal, callbacks);
    signal.addEventListener("abort", () => callbacks.forEach((each) => each()), { once: true });
  }
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

/**
 * Returns the result of a promise, or `EXPIRED` at the deadline. If the signal aborts first, it throws the signal's reason.
 * @template T
 * @param {Promise<T>} promise
 * @param {number} deadline
 * @param {AbortSignal} [signal]
 * @returns {Promise<T | typeof EXPIRED>}
 */
export async function until(promise, deadline, signal) {
  const left = Math.max(0, Math.ceil(deadline - performance.now()));
  let timer;
  let stopListening = () => {};
  try {
    return await new Promise((resolve, reject) => {
      promise.then(resolve, reject);
      stopListening = onAbort(signal, () => reject(signal?.reason));
      if (left <= LONGEST_TIMER) timer = setTimeout(resolve, left, EXPIRED);
    });
  } finally {
    clearTimeout(timer);
    stopListening();
  }
}

/**
 * @param {number} time
 * @param {AbortSignal} [signal]
 */
export async function pause(time, signal) {
  await until(new Promise(() => {}), performance.now() + time, signal);
}

/**
 * Returns the pause before a retry. It is random, so that clients do not return together.
 * @param {number} round
 */
export const backoff = (round) => Math.min(500, 10 * 2 ** round) * (0.5 + Math.random() / 2);

/** Callers that wait for a notification. Unlike with a shared promise, a caller that gives up leaves no memory behind. */
export class Waiters {
  /** @type {Set<(value?: unknown) => void>} */
  #waiting = new Set();

  /**
   * Returns whether a notification has come before the deadline.
   * @param {number} deadline
   * @param {AbortSignal} [signal]
   */
  async wait(deadline, signal) {
    /** @type {(value?: unknown) => void} */
    let wake = () => {};
    const woken = new Promise((resolve) => (wake = resolve));
    this.#waiting.add(wake);
    try {
      return (await until(woken, deadline, signal)) !== EXPIRED;
    } finally {
      this.#waiting.delete(wake);
    }
  }

  notifyAll() {
    for (const wake of this.#waiting) wake();
  }
}
