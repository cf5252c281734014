import type { ClusterClock } from "./clock.js";
import type { Data } from "./encoding.js";
export type Effect = {
    keys: Data[];
    prefixes?: Data[];
    /**
     * Whether the write only adds, so that it needs no limit.
     */
    commutes?: boolean;
};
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
    /** @param {Data} prefix */
    keysUnder(prefix: Data): Uint8Array<ArrayBufferLike>[];
}
