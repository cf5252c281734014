/**
 * The URLs of the nodes, and the node with which each request begins. A node is an index into the URLs.
 *
 * Each namespace has its own choice. Otherwise the retries of a namespace without a quorum would send all others to dead nodes.
 */
export declare class Addresses {
    #private;
    urls: string[];
    /** @type {Set<number>} The proxies whose last answer was that they reach no node. */
    badGateways: Set<number>;
    /** @param {string | string[]} addresses */
    constructor(addresses: string | string[]);
    /** @param {string} path */
    first(path: string): number;
    /** @param {number} node */
    after(node: number): number;
    /**
     * @param {string} path
     * @param {number} node
     */
    prefer(path: string, node: number): void;
    /**
     * @param {string} path
     * @param {number} node
     */
    avoid(path: string, node: number): void;
}
