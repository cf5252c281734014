/** A limit for the requests that are under way at a time. Further requests wait in order. */
export declare class Slots {
    #private;
    /** @param {number} count */
    constructor(count: number);
    /**
     * Runs a function in a slot. If no slot is free before the deadline, it throws `timed_out`.
     * @template T
     * @param {number} deadline
     * @param {AbortSignal | undefined} signal
     * @param {() => Promise<T>} work
     */
    run<T>(deadline: number, signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T>;
}
