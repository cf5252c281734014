import type { ClusterClock } from "./clock.js";
import type { Data } from "./encoding.js";
export type Effect = {
    keys: Data[];
    prefixes?: Data[];
    /**
     * The keys that get a plain value.
     */
    puts?: Data[];
    /**
     * The counters, sets and maps that get an element.
     */
    additions?: Data[];
    /**
     * Whether the write only adds to numbers, and so cannot undo a later one.
     */
    commutes?: boolean;
};
/**
 * Returns the tokens that tell a node of a write, so that no later removal misses it.
 * @param {Effect} effect
 * @param {number} limit
 * @param {string} namespace
 */
export declare function unansweredTokens({ puts, additions }: Effect, limit: number, namespace: string): string[];
/** The limits of one session's unsettled writes. */
export declare class UnsettledWrites {
    #private;
    /** @param {ClusterClock} clock */
    constructor(clock: ClusterClock);
    /**
     * @param {Effect} effect
     * @param {number} limit
     */
    remember({ keys, prefixes }: Effect, limit: number): void;
    /**
     * Returns the highest limit of the writes that overlap with an effect, or 0.
     * @param {Effect} effect
     */
    limitFor(effect: Effect): number;
}
