import type { Data } from "./encoding.js";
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
     * The longest wait. Default: no limit.
     */
    wait?: number;
};
/** A period that this client renews. Keys that were written with it are deleted at its end. */
export declare class Lease {
    #private;
    id: string;
    /** Aborts when the lease has ended, or may end at any moment. */
    signal: AbortSignal;
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {string} id
     * @param {number} ttl
     */
    constructor(transport: Transport, path: string, id: string, ttl: number);
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {number} ttl
     */
    static grant(transport: Transport, path: string, ttl: number): Promise<Lease>;
    /** Whether the lease may have ended. Unlike the signal, this does not wait for the event loop. */
    get lost(): boolean;
    /** Ends the lease, and deletes its keys. */
    revoke(): Promise<void>;
}
/** A lock that this client holds. */
export declare class Lock {
    /** The lock ends with this lease. */
    lease: Lease;
    /** A number that is higher than those of all earlier holders. */
    token: bigint;
    /**
     * @param {Lease} lease
     * @param {bigint} token
     */
    constructor(lease: Lease, token: bigint);
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {Data} key
     * @param {LockOptions} options
     */
    static acquire(transport: Transport, path: string, key: Data, { value: body, ttl, wait: patience }: LockOptions): Promise<Lock>;
    release(): Promise<void>;
}
