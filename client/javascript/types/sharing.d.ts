import { Entry } from "./encoding.js";
import type { Data } from "./encoding.js";
import type { Requests } from "./requests.js";
export type Waiting<Arguments, Result> = {
    args: Arguments;
    resolve: (result: Result | Promise<Result>) => void;
    reject: (error: unknown) => void;
};
export type PlainPut = {
    key: Data;
    value: Data;
    ttl?: string;
};
/** The gets without options of one handle. */
export declare class SharedGets {
    #private;
    /**
     * @param {Requests} requests
     * @param {(key: Data, deadline?: number) => Promise<Entry | null>} getOne
     */
    constructor(requests: Requests, getOne: (key: Data, deadline?: number) => Promise<Entry | null>);
    /** @param {Data} key */
    get(key: Data): Promise<Entry | null>;
}
/**
 * The puts of one handle that have no option but a TTL. They share a batch only in a strong namespace: there it runs whole or
 * not at all, and its version is that of each key.
 */
export declare class SharedPuts {
    #private;
    /**
     * @param {Requests} requests
     * @param {(put: PlainPut, deadline?: number) => Promise<string>} putOne
     */
    constructor(requests: Requests, putOne: (put: PlainPut, deadline?: number) => Promise<string>);
    /** @param {PlainPut} put */
    put(put: PlainPut): Promise<string>;
}
