import type { Sender } from "./http.js";
/**
 * Returns a sender with its own connections, or `undefined` outside Node.js.
 * @param {object} [secureContext] The authority and the certificate for HTTPS.
 * @returns {Sender | undefined}
 */
export declare function nodeSender(secureContext?: object): Sender | undefined;
