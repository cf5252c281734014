import { Deferred } from "./batch.js";
import { Entry } from "./encoding.js";
import { Lease, Lock } from "./lease.js";
import { Watch } from "./watch.js";
import type { BatchResult, Condition, DeferredWrite, Step } from "./batch.js";
import type { Conflict, Data } from "./encoding.js";
import type { LockOptions } from "./lease.js";
import type { Session } from "./session.js";
import type { Transport } from "./transport.js";
export type Read = {
    revision?: bigint;
    local?: boolean;
};
export type ReadOne = Read & {
    deferred?: boolean;
};
export type Range = {
    prefix?: Data;
    from?: Data;
    to?: Data;
};
export type Paging = {
    keysOnly?: boolean;
    page?: number;
};
export type Tuning = {
    freshness?: number | "default" | "quorum" | "if-possible";
    copies?: number;
};
/** @typedef {{ revision?: bigint, local?: boolean }} Read */
/** @typedef {Read & { deferred?: boolean }} ReadOne `deferred` reads the copy of one node, together with the writes that wait there. */
/** @typedef {{ prefix?: Data, from?: Data, to?: Data }} Range */
/** @typedef {{ keysOnly?: boolean, page?: number }} Paging */
/** @typedef {{ freshness?: number | "default" | "quorum" | "if-possible", copies?: number }} Tuning A number is the greatest age. */
/** The data of a namespace. It reads its own writes, through every node and in both modes. */
export declare class Namespace {
    #private;
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {Session} session
     * @param {Tuning} tuning
     */
    constructor(transport: Transport, path: string, session: Session, tuning?: Tuning);
    /** The session as text, for a cookie or another process. */
    get session(): string;
    /**
     * Returns a handle that continues the session of a text. This handle keeps its own.
     * @param {string} session
     */
    resume(session: string): Namespace;
    /**
     * Returns a handle in the same session whose reads are so fresh, and whose eventual writes wait for so many members.
     * @param {Tuning} tuning
     */
    tuned(tuning?: Tuning): Namespace;
    /** The greatest age of this handle's answers so far: 0 if all were current, and `Infinity` if one age was unknown. */
    get age(): number;
    /**
     * Reads a key. If it still has the version of `known`, its value is not transferred again.
     * @param {Data} key
     * @param {ReadOne & { known?: Entry | null }} options
     * @returns {Promise<Entry | null>}
     */
    get(key: Data, { known, ...options }?: ReadOne & {
        known?: Entry | null;
    }): Promise<Entry | null>;
    /**
     * Writes a value, and returns its version. If a condition fails, it throws `compare_failed`.
     * @param {Data} key
     * @param {Data} value
     * @param {{ ttl?: number | "keep", lease?: Lease, ifVersion?: string, ifAbsent?: boolean }} options
     */
    put(key: Data, value: Data, options?: {
        ttl?: number | "keep";
        lease?: Lease;
        ifVersion?: string;
        ifAbsent?: boolean;
    }): Promise<string>;
    /**
     * Deletes a key of any type.
     * @param {Data} key
     * @param {{ ifVersion?: string }} options
     */
    delete(key: Data, options?: {
        ifVersion?: string;
    }): Promise<void>;
    /**
     * Sets the lifetime of a key of any type, and returns whether the key exists.
     * @param {Data} key
     * @param {number | "never"} ttl
     */
    expire(key: Data, ttl: number | "never"): Promise<boolean>;
    /**
     * Lists plain keys in order.
     * @param {Range & Read & Paging} options
     */
    scan(options?: Range & Read & Paging): AsyncGenerator<Entry, boolean, any>;
    /**
     * Lists counters, members and fields in order.
     * @param {Range & Read & Paging & { key?: Data }} options
     */
    elements(options?: Range & Read & Paging & {
        key?: Data;
    }): AsyncGenerator<Entry, boolean, any>;
    /**
     * Lists the values of a key, the newest first. The generator returns whether earlier ones were compacted.
     * @param {Data} key
     */
    history(key: Data): AsyncGenerator<Entry, boolean, any>;
    /** Returns the present revision of a strong namespace. */
    revision(): Promise<bigint>;
    /**
     * Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes.
     * @param {Data} key
     * @param {number | bigint} amount
     * @param {{ field?: Data, ttl?: number, id?: Data }} options
     */
    add(key: Data, amount?: number | bigint, options?: {
        field?: Data;
        ttl?: number;
        id?: Data;
    }): Promise<bigint>;
    /**
     * Counts an event of a time window, as a rate limiter does. The first event begins the window.
     * @param {Data} key
     * @param {number} window
     * @param {number | bigint} amount
     */
    addInWindow(key: Data, window: number, amount?: number | bigint): Promise<{
        count: bigint;
        endsMs: number;
    }>;
    /**
     * Reads a counter. An absent one is `null`.
     * @param {Data} key
     * @param {ReadOne} options
     */
    counter(key: Data, options?: ReadOne): Promise<bigint | null>;
    /**
     * @param {Data} key
     * @param {number | bigint} number
     * @param {{ ttl?: number }} options
     */
    setCounter(key: Data, number: number | bigint, options?: {
        ttl?: number;
    }): Promise<void>;
    /**
     * Adds a member to a set, and returns whether it is new.
     * @param {Data} key
     * @param {Data} member
     * @param {{ ttl?: number }} options
     * @returns {Promise<boolean>}
     */
    addMember(key: Data, member: Data, options?: {
        ttl?: number;
    }): Promise<boolean>;
    /**
     * Removes a member, and returns whether the set had it.
     * @param {Data} key
     * @param {Data} member
     * @returns {Promise<boolean>}
     */
    removeMember(key: Data, member: Data): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Data} member
     * @param {ReadOne} options
     */
    hasMember(key: Data, member: Data, options?: ReadOne): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Read} options
     * @returns {AsyncGenerator<Data>}
     */
    members(key: Data, options?: Read): AsyncGenerator<Data>;
    /**
     * @param {Data} key
     * @returns {Promise<number>}
     */
    countMembers(key: Data): Promise<number>;
    /**
     * @param {Data} key
     * @param {Data} field
     * @param {Data} value
     * @param {{ ttl?: number }} options
     */
    setField(key: Data, field: Data, value: Data, options?: {
        ttl?: number;
    }): Promise<void>;
    /**
     * @param {Data} key
     * @param {Data} field
     * @param {ReadOne} options
     */
    field(key: Data, field: Data, options?: ReadOne): Promise<Entry | null>;
    /**
     * Removes a field, and returns whether the map had it.
     * @param {Data} key
     * @param {Data} field
     * @returns {Promise<boolean>}
     */
    removeField(key: Data, field: Data): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Read} options
     */
    fields(key: Data, options?: Read): AsyncGenerator<Entry, boolean, any>;
    /**
     * @param {Data} key
     * @returns {Promise<number>}
     */
    countFields(key: Data): Promise<number>;
    /**
     * Runs steps in one request. In a strong namespace, they are atomic.
     * @param {Step[]} steps
     */
    batch(steps: Step[]): Promise<BatchResult>;
    /**
     * Runs one of two lists of steps, atomically. It needs a strong namespace.
     * @param {Condition[]} conditions
     * @param {Step[]} then
     * @param {Step[]} otherwise
     */
    transaction(conditions: Condition[], then: Step[], otherwise?: Step[]): Promise<BatchResult>;
    /**
     * Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.
     * If the steps would be deferred, but a condition fails on the data of that node, it throws `compare_failed`.
     * @param {Step[]} steps
     * @param {{ conditions?: Condition[] }} options
     * @returns {Promise<BatchResult | Deferred>}
     */
    runOrDefer(steps: Step[], options?: {
        conditions?: Condition[];
    }): Promise<BatchResult | Deferred>;
    /**
     * Lists the writes that wait or were refused, on all nodes. The writes of the `silent` nodes are missing.
     * @param {{ refused?: boolean }} options `refused` leaves out the writes that wait.
     * @returns {Promise<{ writes: DeferredWrite[], silent: number[] }>}
     */
    deferredWrites(options?: {
        refused?: boolean;
    }): Promise<{
        writes: DeferredWrite[];
        silent: number[];
    }>;
    /**
     * Returns the write of a ticket, or `null` if it has run or was dismissed.
     * @param {string} ticket
     */
    deferredWrite(ticket: string): Promise<DeferredWrite | null>;
    /**
     * Runs a refused write on the present values, and dismisses it. If a condition fails, it throws `compare_failed`.
     * @param {string} ticket
     */
    runAgain(ticket: string): Promise<void>;
    /**
     * Removes a refused write from the list.
     * @param {string} ticket
     */
    dismissDeferred(ticket: string): Promise<void>;
    /**
     * Lists the writes that have lost a conflict, the oldest first. If the list is `full`, older ones may have been dropped.
     * @param {Range & { key?: Data }} keys
     * @returns {Promise<Conflict[] & { full: boolean }>}
     */
    conflicts(keys?: Range & {
        key?: Data;
    }): Promise<Conflict[] & {
        full: boolean;
    }>;
    /**
     * Lists the conflicts, and then waits for new ones until the `signal`, also while the cluster cannot be reached.
     * @param {Range & { key?: Data, signal?: AbortSignal }} options
     * @returns {AsyncGenerator<Conflict, void>}
     */
    followConflicts({ signal, ...keys }?: Range & {
        key?: Data;
        signal?: AbortSignal;
    }): AsyncGenerator<Conflict, void>;
    /**
     * Writes the loser again, and returns its version. Unless the key has the winner or the given state, it throws `compare_failed`.
     * @param {Conflict} conflict
     * @param {{ ifVersion?: string, ifAbsent?: boolean }} options
     */
    putBack({ key, id }: Conflict, options?: {
        ifVersion?: string;
        ifAbsent?: boolean;
    }): Promise<string>;
    /**
     * Removes a conflict from the list.
     * @param {Conflict} conflict
     */
    dismiss({ key, id }: Conflict): Promise<void>;
    /**
     * Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch.
     * @param {Range & { key?: Data, present?: boolean, previous?: boolean, after?: string }} options
     */
    watch({ after, ...query }?: Range & {
        key?: Data;
        present?: boolean;
        previous?: boolean;
        after?: string;
    }): Promise<Watch>;
    /**
     * Creates a lease that is renewed until it is revoked. It needs a strong namespace.
     * @param {number} ttl
     */
    lease(ttl: number): Promise<Lease>;
    /**
     * Waits for a lock. After `wait`, it throws `locked`. It needs a strong namespace.
     * @param {Data} name
     * @param {LockOptions} options
     */
    lock(name: Data, options?: LockOptions): Promise<Lock>;
    /** @param {Data} name */
    lockHolder(name: Data): Promise<{
        token: bigint;
        value: Data;
    } | null>;
}
