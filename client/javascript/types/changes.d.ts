import type { Request, Transport } from "./transport.js";
import type { WatchEvent } from "./watch.js";
export type Group = {
    events: WatchEvent[];
    id: string;
    /**
     * Whether the node is known to get changes. Even a node that is cut off begins a stream with an empty group.
     */
    confirms: boolean;
    /**
     * The age of the node's copy. It is 0 unless the node is cut off.
     */
    age: number;
};
/** The groups of events for a watch, a mirror or a lock. Only the request's signal, `close` or a final error ends them. */
export declare class Changes {
    #private;
    /**
     * @param {Transport} transport
     * @param {Request} request
     * @param {string} [after]
     */
    constructor(transport: Transport, request: Request, after?: string);
    get isClosed(): boolean;
    /** Returns the next group, or `null` after `close`. It waits through every outage. */
    next(): Promise<Group | null>;
    /**
     * Returns the next group. If none comes before the deadline, it closes the stream and throws the cause.
     * @param {number} deadline
     */
    nextBefore(deadline: number): Promise<Group>;
    close(): void;
}
