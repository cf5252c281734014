import { Deferred } from "./batch.js";
import { Lease } from "./lease.js";
import { Lock } from "./lock.js";
import { Mirror } from "./mirror.js";
import { Requests } from "./requests.js";
import { Watch } from "./watch.js";
import type { BatchResult, Condition, DeferredWrite, Fate, Step } from "./batch.js";
import type { Conflict, Data, Entry } from "./encoding.js";
import type { LockOptions } from "./lock.js";
import type { CallOptions, Keys, Paging, Preconditions, Range, Read, Tuning, Write } from "./options.js";
export type Put = CallOptions & Preconditions & {
    ttl?: number | "keep";
    lease?: Lease | string;
};
export type Listing = {
    keysOnly?: boolean;
    /**
     * Begins with the last key.
     */
    reverse?: boolean;
    /**
     * Begins after this key, in the direction of the list.
     */
    after?: Data;
    /**
     * Joins the keys with a further `/` after the prefix into entries of the type `folder`.
     */
    folders?: boolean;
};
/** The data of a namespace. It reads its own writes, through every node and in both modes. */
export declare class Namespace {
    #private;
    /** @param {Requests} requests */
    constructor(requests: Requests);
    /** The session as text, for a cookie or another process. */
    get session(): string;
    /**
     * Returns a handle with a session of its own, such as for one visitor. It shares the connections, and needs no request.
     * @param {string | null} [session] The text of a session to continue.
     */
    newSession(session?: string | null): Namespace;
    /**
     * Returns a handle that continues the session of a text. This handle keeps its own.
     * @param {string} session
     */
    resume(session: string): Namespace;
    /**
     * Returns a handle in the same session whose reads are so fresh, and whose eventual writes wait for so many replicas.
     * A setting that is not given stays as in this handle.
     * @param {Tuning} tuning
     */
    tuned(tuning?: Tuning): Namespace;
    /** The greatest age of this handle's answers so far: 0 if all were current, and `Infinity` if one age was unknown. */
    get age(): number;
    /**
     * Reads a key. If it still has the version of `known`, its value is not transferred again.
     * @param {Data} key
     * @param {Read & { known?: Entry | null }} options
     * @returns {Promise<Entry | null>}
     */
    get(key: Data, options?: Read & {
        known?: Entry | null;
    }): Promise<Entry | null>;
    /**
     * Reads a JSON value. An absent key is `null`.
     * @param {Data} key
     * @param {Read} options
     * @returns {Promise<any>}
     */
    getJson(key: Data, options?: Read): Promise<any>;
    /**
     * Writes a value, and returns its version. If a condition fails, it throws `compare_failed`.
     * @param {Data} key
     * @param {Data} value
     * @param {Put} options
     */
    put(key: Data, value: Data, options?: Put): Promise<string>;
    /**
     * Writes a value as JSON, and returns its version.
     * @param {Data} key
     * @param {unknown} value
     * @param {Put} options
     */
    putJson(key: Data, value: unknown, options?: Put): Promise<string>;
    /**
     * Replaces a value by the result of a function, atomically, and returns that result. It needs a strong namespace.
     * If another client writes in between, the function runs again, until the timeout.
     * @template {Data | null} T
     * @param {Data} key
     * @param {(entry: Entry | null) => T | Promise<T>} change Returns the new value, or `null` to delete the key.
     * @param {Write} options Without a `ttl`, the key keeps its TTL or its lease.
     * @returns {Promise<T>}
     */
    update<T extends Data | null>(key: Data, change: (entry: Entry | null) => T | Promise<T>, options?: Write): Promise<T>;
    /**
     * Works like `update`, with JSON values. `null` stands for an absent key.
     * @template T
     * @param {Data} key
     * @param {(value: any) => T | Promise<T>} change
     * @param {Write} options
     * @returns {Promise<T>}
     */
    updateJson<T>(key: Data, change: (value: any) => T | Promise<T>, options?: Write): Promise<T>;
    /**
     * Deletes a key of any type.
     * @param {Data} key
     * @param {CallOptions & { ifVersion?: string }} options
     */
    delete(key: Data, options?: CallOptions & {
        ifVersion?: string;
    }): Promise<void>;
    /**
     * Sets the TTL of a key of any type, and returns whether the key exists.
     * @param {Data} key
     * @param {number | "never"} ttl
     * @param {CallOptions} options
     */
    expire(key: Data, ttl: number | "never", options?: CallOptions): Promise<boolean>;
    /**
     * Lists keys in order. Unless `typed` is false, each counter, set and map is listed with its first element.
     * @param {Range & Read & Paging & Listing & { typed?: boolean }} options
     */
    scan(options?: Range & Read & Paging & Listing & {
        typed?: boolean;
    }): AsyncGenerator<Entry, boolean, any>;
    /**
     * Counts keys, without transferring them. Unless `typed` is false, counters, sets and maps count, too.
     * @param {Range & Read & { typed?: boolean }} options
     */
    count(options?: Range & Read & {
        typed?: boolean;
    }): Promise<number>;
    /**
     * Lists counters, members and fields in order.
     * @param {Keys & Read & Paging & { keysOnly?: boolean }} options
     */
    elements(options?: Keys & Read & Paging & {
        keysOnly?: boolean;
    }): AsyncGenerator<Entry, boolean, any>;
    /**
     * Lists the values of a key, the newest first. The generator returns whether earlier ones were compacted.
     * @param {Data} key
     * @param {CallOptions & Paging} options
     */
    history(key: Data, options?: CallOptions & Paging): AsyncGenerator<Entry, boolean, any>;
    /**
     * Returns the present revision of a strong namespace.
     * @param {CallOptions} options
     */
    revision(options?: CallOptions): Promise<bigint>;
    /**
     * Adds to a counter, or to a field of a map. Returns the sum. With an `id`, a retry within an hour is safe in both modes.
     * @param {Data} key
     * @param {number | bigint} amount
     * @param {Write & { field?: Data, id?: Data }} options
     */
    add(key: Data, amount?: number | bigint, options?: Write & {
        field?: Data;
        id?: Data;
    }): Promise<bigint>;
    /**
     * Counts an event of a time window, as a rate limiter does. The first event begins the window.
     * @param {Data} key
     * @param {number} window
     * @param {number | bigint} amount
     * @param {CallOptions} options
     */
    addInWindow(key: Data, window: number, amount?: number | bigint, options?: CallOptions): Promise<{
        count: bigint;
        endsMs: number;
    }>;
    /**
     * Reads a counter. An absent one is `null`.
     * @param {Data} key
     * @param {Read} options
     */
    counter(key: Data, options?: Read): Promise<bigint | null>;
    /**
     * @param {Data} key
     * @param {number | bigint} number
     * @param {Write} options
     */
    setCounter(key: Data, number: number | bigint, options?: Write): Promise<void>;
    /**
     * Adds a member to a set, and returns whether it is new.
     * @param {Data} key
     * @param {Data} member
     * @param {Write} options
     * @returns {Promise<boolean>}
     */
    addMember(key: Data, member: Data, options?: Write): Promise<boolean>;
    /**
     * Removes a member, and returns whether the set had it.
     * @param {Data} key
     * @param {Data} member
     * @param {CallOptions} options
     * @returns {Promise<boolean>}
     */
    removeMember(key: Data, member: Data, options?: CallOptions): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Data} member
     * @param {Read} options
     */
    hasMember(key: Data, member: Data, options?: Read): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Read & Paging} options
     * @returns {AsyncGenerator<Data>}
     */
    members(key: Data, options?: Read & Paging): AsyncGenerator<Data>;
    /**
     * @param {Data} key
     * @param {Read} options
     * @returns {Promise<number>}
     */
    countMembers(key: Data, options?: Read): Promise<number>;
    /**
     * @param {Data} key
     * @param {Data} field
     * @param {Data} value
     * @param {Write} options
     */
    setField(key: Data, field: Data, value: Data, options?: Write): Promise<void>;
    /**
     * @param {Data} key
     * @param {Data} field
     * @param {Read} options
     */
    field(key: Data, field: Data, options?: Read): Promise<Entry | null>;
    /**
     * Removes a field, and returns whether the map had it.
     * @param {Data} key
     * @param {Data} field
     * @param {CallOptions} options
     * @returns {Promise<boolean>}
     */
    removeField(key: Data, field: Data, options?: CallOptions): Promise<boolean>;
    /**
     * @param {Data} key
     * @param {Read & Paging} options
     */
    fields(key: Data, options?: Read & Paging): AsyncGenerator<Entry, boolean, any>;
    /**
     * @param {Data} key
     * @param {Read} options
     * @returns {Promise<number>}
     */
    countFields(key: Data, options?: Read): Promise<number>;
    /**
     * Runs steps in one request. In a strong namespace, they are atomic.
     * @param {Step[]} steps
     * @param {CallOptions} options
     */
    batch(steps: Step[], options?: CallOptions): Promise<BatchResult>;
    /**
     * Runs one of two lists of steps, atomically. It needs a strong namespace.
     * @param {Condition[]} conditions
     * @param {Step[]} then
     * @param {Step[]} otherwise
     * @param {CallOptions} options
     */
    transaction(conditions: Condition[], then: Step[], otherwise?: Step[], options?: CallOptions): Promise<BatchResult>;
    /**
     * Runs steps atomically if the conditions hold. Without a quorum, one node stores them instead, if the namespace allows it.
     * The steps `otherwise` run instead if a condition fails, or if the deferred steps are refused. Without them, a condition that
     * fails on the data of a cut-off node throws `compare_failed`.
     * @param {Step[]} steps
     * @param {CallOptions & { conditions?: Condition[], otherwise?: Step[] }} options
     * @returns {Promise<BatchResult | Deferred>}
     */
    runOrDefer(steps: Step[], options?: CallOptions & {
        conditions?: Condition[];
        otherwise?: Step[];
    }): Promise<BatchResult | Deferred>;
    /**
     * Lists the writes that wait or were refused, on all nodes. The writes of the `silent` nodes are missing.
     * @param {CallOptions & { refused?: boolean }} options `refused` leaves out the writes that wait.
     * @returns {Promise<{ writes: DeferredWrite[], silent: number[] }>}
     */
    deferredWrites(options?: CallOptions & {
        refused?: boolean;
    }): Promise<{
        writes: DeferredWrite[];
        silent: number[];
    }>;
    /**
     * Returns the write of a ticket, or `null` if it has run or was dismissed.
     * @param {string} ticket
     * @param {CallOptions} options
     */
    deferredWrite(ticket: string, options?: CallOptions): Promise<DeferredWrite | null>;
    /**
     * Returns what has become of a ticket. While its write waits, so does this call, for up to the time `wait`.
     * @param {string} ticket
     * @param {CallOptions & { wait?: number }} options
     * @returns {Promise<Fate>}
     */
    fate(ticket: string, options?: CallOptions & {
        wait?: number;
    }): Promise<Fate>;
    /**
     * Follows the refused writes: first those that are listed, and then each new one. It outlasts outages, and ends with the signal.
     * @param {CallOptions} options
     * @returns {AsyncGenerator<DeferredWrite, never>}
     */
    refusals(options?: CallOptions): AsyncGenerator<DeferredWrite, never>;
    /**
     * Runs a refused write on the present values, and dismisses it. If a condition fails, it throws `compare_failed`.
     * @param {string} ticket
     * @param {CallOptions & { conditions?: Condition[] }} options `conditions` must hold beside those of the write.
     */
    runAgain(ticket: string, options?: CallOptions & {
        conditions?: Condition[];
    }): Promise<void>;
    /**
     * Removes a refused write from the list.
     * @param {string} ticket
     * @param {CallOptions} options
     */
    dismissDeferred(ticket: string, options?: CallOptions): Promise<void>;
    /**
     * Lists the writes that have lost a conflict, the oldest first. If the list is `full`, older ones may have been dropped.
     * @param {Keys & CallOptions} options
     * @returns {Promise<Conflict[] & { full: boolean }>}
     */
    conflicts(options?: Keys & CallOptions): Promise<Conflict[] & {
        full: boolean;
    }>;
    /**
     * Lists the conflicts, and then waits for new ones until the `signal`, also while the cluster cannot be reached.
     * @param {Keys & { signal?: AbortSignal }} options
     * @returns {AsyncGenerator<Conflict, void>}
     */
    followConflicts(options?: Keys & {
        signal?: AbortSignal;
    }): AsyncGenerator<Conflict, void>;
    /**
     * Writes the loser again, and returns its version. Unless the key has the winner or the given state, it throws `compare_failed`.
     * @param {Conflict} conflict
     * @param {CallOptions & Preconditions} options
     */
    putBack({ key, id }: Conflict, options?: CallOptions & Preconditions): Promise<string>;
    /**
     * Removes a conflict from the list.
     * @param {Conflict} conflict
     * @param {CallOptions} options
     */
    dismiss({ key, id }: Conflict, options?: CallOptions): Promise<void>;
    /**
     * Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch.
     * The timeout applies to the beginning. Later, the signal closes the watch.
     * @param {Keys & CallOptions & { present?: boolean, previous?: boolean, after?: string, local?: boolean, deferred?: boolean }} options
     */
    watch(options?: Keys & CallOptions & {
        present?: boolean;
        previous?: boolean;
        after?: string;
        local?: boolean;
        deferred?: boolean;
    }): Promise<Watch>;
    /**
     * Returns a local copy of the keys below a prefix, such as feature flags. It stays current until `close` or the signal.
     * Without a quorum, it begins with the copy of a node. With `deferred`, it also shows the writes that wait there.
     * @param {Data} prefix
     * @param {CallOptions & { deferred?: boolean }} options
     */
    mirror(prefix: Data, options?: CallOptions & {
        deferred?: boolean;
    }): Promise<Mirror>;
    /**
     * Creates a lease that is renewed until it is revoked. It needs a strong namespace.
     * @param {number} ttl
     * @param {CallOptions} options
     */
    lease(ttl: number, options?: CallOptions): Promise<Lease>;
    /**
     * Waits for a lock. After `wait`, it throws `locked`. It needs a strong namespace.
     * @param {Data} name
     * @param {LockOptions} options
     */
    lock(name: Data, options?: LockOptions): Promise<Lock>;
    /**
     * @param {Data} name
     * @param {CallOptions} options
     */
    lockHolder(name: Data, options?: CallOptions): Promise<{
        token: bigint;
        value: Data;
    } | null>;
}
