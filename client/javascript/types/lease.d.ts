import type { CallOptions } from "./options.js";
import type { Transport } from "./transport.js";
/** @import { CallOptions } from "./options.js" */
/** @import { Transport } from "./transport.js" */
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
     * @param {CallOptions & { deadline?: number }} call
     */
    static grant(transport: Transport, path: string, ttl: number, call?: CallOptions & {
        deadline?: number;
    }): Promise<Lease>;
    /** Whether the lease may have ended. Unlike the signal, this does not wait for the event loop. */
    get lost(): boolean;
    /**
     * Ends the lease, and deletes its keys.
     * @param {CallOptions} options
     */
    revoke(options?: CallOptions): Promise<void>;
    /**
     * Stops the renewals, without a request. The lease counts as lost at once, and its keys end within its TTL.
     * @param {unknown} reason The reason of the signal.
     */
    abandon(reason?: unknown): void;
}
