import { Entry } from "./encoding.js";
import type { Request, Transport } from "./transport.js";
export type WatchEvent = {
    kind: "put" | "delete" | "present" | "cleared";
    entry: Entry;
} | {
    kind: "complete" | "restarted";
    entry?: undefined;
};
/** The changes of some keys, for `for await`. The watch continues through outages and switches. */
export declare class Watch {
    #private;
    /** A later watch with this as `after` misses no event. It can repeat the last ones. */
    cursor: string | undefined;
    /**
     * @param {Transport} transport
     * @param {Request} request
     * @param {string} [after]
     */
    constructor(transport: Transport, request: Request, after?: string);
    /** Waits for the first position. `Namespace.watch` calls this. */
    start(): Promise<this>;
    /** Ends the watch and its loop. Leaving the loop does so, too. */
    close(): void;
    /** @returns {AsyncGenerator<WatchEvent, void>} */
    [Symbol.asyncIterator](): AsyncGenerator<WatchEvent, void>;
}
