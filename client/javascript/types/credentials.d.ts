import type { Options, Transport } from "./transport.js";
/** @import { Options, Transport } from "./transport.js" */
export declare const LOGIN = "/v1/login";
/** The token of a client. With a password, all requests that need a new token share one login. */
export declare class Credentials {
    #private;
    /**
     * @param {Transport} transport
     * @param {Options} options
     */
    constructor(transport: Transport, { user, password, token }: Options);
    /**
     * Returns the token, if the client has a user. If the caller gives up, the login continues for the other callers.
     * @param {number} deadline
     * @param {AbortSignal} [signal]
     */
    token(deadline: number, signal?: AbortSignal): Promise<string | undefined>;
    /**
     * Notes that a node has refused a token. Returns whether the client can get another one.
     * @param {string | undefined} token
     */
    refused(token: string | undefined): boolean;
}
