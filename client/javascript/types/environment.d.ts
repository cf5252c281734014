/**
 * Returns the URLs of the nodes, and a `fetch` that trusts the cluster's authority and shows the client's certificate.
 * @returns {{ addresses: string, fetch: typeof globalThis.fetch }}
 */
export declare function environment(): {
    addresses: string;
    fetch: typeof globalThis.fetch;
};
