import type { Changes, Group } from "./changes.js";
import type { Entry } from "./encoding.js";
import type { WaitOptions } from "./options.js";
export type WatchEvent = {
    kind: "put" | "delete" | "present" | "cleared";
    entry: Entry;
} | {
    kind: "complete" | "restarted";
    entry?: undefined;
};
/** @import { Changes, Group } from "./changes.js" */
/** @import { Entry } from "./encoding.js" */
/** @import { WaitOptions } from "./options.js" */
/**
 * @typedef {{ kind: "put" | "delete" | "present" | "cleared", entry: Entry }
 *   | { kind: "complete" | "restarted", entry?: undefined }} WatchEvent
 */
/** The changes of some keys, for `for await`. The watch continues through outages, switches and the end of its login. */
export declare class Watch {
    #private;
    /** A later watch with this as `after` misses no event. It can repeat the last ones. */
    cursor: string | undefined;
    /**
     * @param {Changes} changes
     * @param {Group} first
     * @param {string} [after]
     */
    constructor(changes: Changes, first: Group, after?: string);
    /** Whether the watch has ended. */
    get closed(): boolean;
    /**
     * Returns the next event, or `null` after the timeout or `close`. A wait that ends early loses no event.
     * @param {WaitOptions} options
     * @returns {Promise<WatchEvent | null>}
     */
    next(options?: WaitOptions): Promise<WatchEvent | null>;
    /** Ends the watch and its loop. Leaving the loop does so, too. */
    close(): void;
    /** @returns {AsyncGenerator<WatchEvent, void>} */
    [Symbol.asyncIterator](): AsyncGenerator<WatchEvent, void>;
}
