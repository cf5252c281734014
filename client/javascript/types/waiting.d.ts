/** The longest time of a timer. A longer timer would fire at once. */
export declare const LONGEST_TIMER: number;
/** The result of a wait whose deadline has come first. */
export declare const EXPIRED: unique symbol;
/**
 * Calls a function when a signal aborts, or at once if it has aborted. Returns a function that cancels this.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} callback
 * @returns {() => void}
 */
export declare function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void;
/**
 * Returns the result of a promise, or `EXPIRED` at the deadline. If the signal aborts first, it throws the signal's reason.
 * @template T
 * @param {Promise<T>} promise
 * @param {number} deadline
 * @param {AbortSignal} [signal]
 * @returns {Promise<T | typeof EXPIRED>}
 */
export declare function until<T>(promise: Promise<T>, deadline: number, signal?: AbortSignal): Promise<T | typeof EXPIRED>;
/**
 * @param {number} time
 * @param {AbortSignal} [signal]
 */
export declare function pause(time: number, signal?: AbortSignal): Promise<void>;
/**
 * Returns the pause before a retry. It is random, so that clients do not return together.
 * @param {number} round
 */
export declare const backoff: (round: number) => number;
/** Callers that wait for a notification. Unlike with a shared promise, a caller that gives up leaves no memory behind. */
export declare class Waiters {
    #private;
    /**
     * Returns whether a notification has come before the deadline.
     * @param {number} deadline
     * @param {AbortSignal} [signal]
     */
    wait(deadline: number, signal?: AbortSignal): Promise<boolean>;
    notifyAll(): void;
}
