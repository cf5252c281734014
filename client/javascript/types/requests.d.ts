import { Changes } from "./changes.js";
import { Entry } from "./encoding.js";
import type { Data } from "./encoding.js";
import type { Session } from "./session.js";
import type { CheckedBatch } from "./steps.js";
import type { Request, Transport } from "./transport.js";
export type Arguments = Record<string, any>;
/** The requests of one handle, in its session and with its tuning. */
export declare class Requests {
    #private;
    transport: Transport;
    session: Session;
    tuning: {
        freshness?: string;
        copies?: number;
    };
    /** The greatest age of the answers so far. */
    age: number;
    /**
     * @param {Transport} transport
     * @param {Session} session
     * @param {{ freshness?: string, copies?: number }} tuning
     */
    constructor(transport: Transport, session: Session, tuning?: {
        freshness?: string;
        copies?: number;
    });
    /**
     * Sends a request to which the tuning does not apply.
     * @param {string} method
     * @param {string} route
     * @param {Arguments} args
     * @param {Partial<Request>} more
     */
    send(method: string, route: string, args: Arguments, more?: Partial<Request>): Promise<import("./http.js").Answer & {
        node: number;
    }>;
    /**
     * Reads data.
     * @param {string} route
     * @param {Arguments} args
     * @param {Partial<Request>} more
     */
    read(route: string, args: Arguments, more?: Partial<Request>): Promise<import("./http.js").Answer & {
        node: number;
    }>;
    /**
     * Writes one key.
     * @param {string} method
     * @param {string} route
     * @param {Arguments & { key: Data }} args
     * @param {Partial<Request>} more
     */
    write(method: string, route: string, args: Arguments & {
        key: Data;
    }, more?: Partial<Request>): Promise<import("./http.js").Answer & {
        node: number;
    }>;
    /**
     * @param {Pick<CheckedBatch, "body"> & { effect?: CheckedBatch["effect"] }} batch
     * @param {Arguments} args
     * @param {Partial<Request>} more
     */
    batch({ body, effect }: Pick<CheckedBatch, "body"> & {
        effect?: CheckedBatch["effect"];
    }, args: Arguments, more?: Partial<Request>): Promise<any>;
    /**
     * Reads one page after another. The generator returns whether earlier entries were compacted.
     * @param {string} route
     * @param {Arguments} args
     * @returns {AsyncGenerator<Entry, boolean>}
     */
    list(route: string, { limit, page, keysOnly, ...args }: Arguments): AsyncGenerator<Entry, boolean>;
    /**
     * @param {Arguments} args
     * @param {string} [after]
     */
    changes(args: Arguments, after?: string): Changes;
}
