import { Lease } from "./lease.js";
import type { Data } from "./encoding.js";
import type { CallOptions } from "./options.js";
import type { Transport } from "./transport.js";
export type LockOptions = {
    /**
     * A value that others can read, such as the name of this process.
     */
    value?: Data;
    /**
     * The time after which the lock is free if this process dies. Default: 10,000.
     */
    ttl?: number;
    /**
     * The longest wait for other holders. Default: no limit.
     */
    wait?: number;
    /**
     * The time for requests, in addition to `wait`.
     */
    timeout?: number;
    /**
     * Ends the wait, and leaves the queue. It does not release a lock that is held.
     */
    signal?: AbortSignal;
};
export type Place = {
    token: bigint;
    key: Data;
    version: string;
};
export type Limits = CallOptions & {
    deadline?: number;
};
/** A lock that this client holds, as long as the key of its place keeps its version. */
export declare class Lock {
    #private;
    /** The lock and this lease are lost together. */
    lease: Lease;
    /** Aborts when the lock is released or lost. */
    signal: AbortSignal;
    /** A number that is higher than those of all earlier holders. */
    token: bigint;
    /** The key of the holder's place, and its version. */
    key: Data;
    version: string;
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {Lease} lease
     * @param {Place} place
     */
    constructor(transport: Transport, path: string, lease: Lease, place: Place);
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {Data} name
     * @param {LockOptions} options
     */
    static acquire(transport: Transport, path: string, name: Data, { value, ttl, wait, ...call }: LockOptions): Promise<Lock>;
    /**
     * Returns whether a value is a lock of the namespace with this path.
     * @param {unknown} value
     * @param {string} path
     */
    static isIn(value: unknown, path: string): boolean;
    /** Whether another client may hold the lock now. */
    get lost(): boolean;
    /** @param {CallOptions} options */
    release(options?: CallOptions): Promise<void>;
}
