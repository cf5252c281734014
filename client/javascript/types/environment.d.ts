import type { Sender } from "./http.js";
/** @import { Sender } from "./http.js" */
/**
 * Returns the URLs of the nodes, and a sender that trusts the cluster's authority and shows the client's certificate.
 * @returns {{ addresses: string, sender: Sender | undefined }}
 */
export declare function environment(): {
    addresses: string;
    sender: Sender | undefined;
};
