import type { Answer } from "./http.js";
import type { Request, Transport } from "./transport.js";
/** One request with all its attempts. */
export declare class Call {
    #private;
    /**
     * @param {Transport} transport
     * @param {Request} request
     */
    constructor(transport: Transport, request: Request);
    /** @returns {Promise<Answer & { node: number }>} */
    run(): Promise<Answer & {
        node: number;
    }>;
}
