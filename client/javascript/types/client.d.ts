import { Namespace } from "./namespace.js";
import type { Query } from "./encoding.js";
import type { CallOptions } from "./options.js";
import type { Options } from "./transport.js";
export type Mode = "strong" | "eventual";
export type NamespaceInfo = {
    name: string;
    mode: Mode;
    epoch: number;
    phase: string;
    members: number[];
    copies: number;
    leader: number | null;
};
export type NodeInfo = {
    id: number;
    address: string;
    reachable: boolean;
};
export type Status = {
    cluster: string;
    healthy: boolean;
    problems: string[];
    notes: string[];
    nodes: NodeInfo[];
};
export type Member = {
    node: number;
    reachable: boolean;
    state: string;
    keys: number | null;
    writes: number | null;
};
export type Plan = {
    from: Mode;
    to: Mode;
    members: Member[];
    blocks: string[];
    notes: string[];
    costs: string[];
    stopped_ms: number | null;
};
/** A client of a cluster. Use one for the whole program. */
export declare class Client {
    #private;
    /**
     * @param {string | string[]} addresses The URLs of some nodes. A string can have several, with commas between them.
     * @param {Options} options
     */
    constructor(addresses: string | string[], options?: Options);
    /**
     * Returns a client for the variables of `client.env`: `DUET_URLS`, `DUET_CACERT`, `DUET_CERT` and `DUET_KEY`. It needs Node.js.
     * With the option `fetch`, that function must trust the authority and show the certificate.
     * @param {Options} options
     */
    static fromEnv(options?: Options): Client;
    /**
     * Returns a namespace, without a request.
     * @param {string} name
     */
    namespace(name: string): Namespace;
    /**
     * @param {CallOptions} options
     * @returns {Promise<Status>}
     */
    status(options?: CallOptions): Promise<Status>;
    /**
     * @param {CallOptions} options
     * @returns {Promise<NamespaceInfo[]>}
     */
    namespaces(options?: CallOptions): Promise<NamespaceInfo[]>;
    /**
     * @param {string} name
     * @param {CallOptions & { mode?: Mode, replicas?: number, members?: number[], copies?: number }} options
     * @returns {Promise<NamespaceInfo>}
     */
    createNamespace(name: string, options?: CallOptions & {
        mode?: Mode;
        replicas?: number;
        members?: number[];
        copies?: number;
    }): Promise<NamespaceInfo>;
    /**
     * Deletes a namespace with all its data.
     * @param {string} name
     * @param {CallOptions} options
     */
    deleteNamespace(name: string, options?: CallOptions): Promise<void>;
    /**
     * Allows or forbids deferred writes in a strong namespace.
     * @param {string} name
     * @param {boolean} enabled
     * @param {CallOptions} options
     */
    setDeferred(name: string, enabled: boolean, options?: CallOptions): Promise<void>;
    /**
     * Predicts a switch, and changes nothing.
     * @param {string} name
     * @param {Mode} to
     * @param {CallOptions & { without?: number[] }} options
     * @returns {Promise<Plan>}
     */
    planSwitch(name: string, to: Mode, options?: CallOptions & {
        without?: number[];
    }): Promise<Plan>;
    /**
     * Switches the mode. Unless `wait` is false, it waits until the switch has ended or was aborted.
     * Only this call's own `timeout` or `signal` ends that wait early. The switch then continues.
     * @param {string} name
     * @param {Mode} to
     * @param {CallOptions & { without?: number[], wait?: boolean }} options
     * @returns {Promise<NamespaceInfo>}
     */
    switch(name: string, to: Mode, options?: CallOptions & {
        without?: number[];
        wait?: boolean;
    }): Promise<NamespaceInfo>;
    /**
     * @param {string} name
     * @param {CallOptions} options
     * @returns {Promise<NamespaceInfo>}
     */
    abortSwitch(name: string, options?: CallOptions): Promise<NamespaceInfo>;
    /**
     * Calls any route with JSON, such as those for permissions and quotas.
     * @param {string} method
     * @param {string} path
     * @param {unknown} [body]
     * @param {Query} [query]
     * @param {CallOptions} options
     * @returns {Promise<any>}
     */
    request(method: string, path: string, body?: unknown, query?: Query, options?: CallOptions): Promise<any>;
}
