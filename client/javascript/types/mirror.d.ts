import type { Changes } from "./changes.js";
import type { Data, Entry } from "./encoding.js";
import type { WaitOptions } from "./options.js";
/** @import { Changes, Group } from "./changes.js" */
/** @import { Data, Entry } from "./encoding.js" */
/** @import { WaitOptions } from "./options.js" */
/** A local copy of the keys below a prefix, which a watch keeps current. Reading it needs no request. */
export declare class Mirror {
    #private;
    /** @param {Changes} changes */
    constructor(changes: Changes);
    /**
     * Returns a mirror as soon as it has all keys. `Namespace.mirror` calls this.
     * @param {Changes} changes
     * @param {number} deadline
     */
    static start(changes: Changes, deadline: number): Promise<Mirror>;
    /** The time since the cluster has last confirmed the copy. Without changes, it does so every 20 seconds. */
    get age(): number;
    /** The error that has ended the mirror, such as `permission_denied`. The copy then keeps its last state. */
    get error(): Error | null;
    get size(): number;
    /** @param {Data} key The whole key, with the prefix. */
    get(key: Data): Entry | null;
    /** @param {Data} key */
    has(key: Data): boolean;
    keys(): Data[];
    /** Returns the entries of this moment, in the order of their keys. */
    values(): Entry[];
    /**
     * Returns the members of a set or the fields of a map, in the order of their names.
     * @param {Data} key
     */
    elements(key: Data): Entry[];
    /** @returns {[Data, Entry][]} */
    entries(): [Data, Entry][];
    /** @returns {IterableIterator<[Data, Entry]>} */
    [Symbol.iterator](): IterableIterator<[Data, Entry]>;
    /**
     * Waits until the copy has changed since this method last returned true. After the timeout or `close`, it returns false.
     * If the mirror has failed, it throws the error.
     * @param {WaitOptions} options
     */
    changed(options?: WaitOptions): Promise<boolean>;
    /** Ends the watch. The copy keeps its last state. */
    close(): void;
}
