/** The numbers of a client's writes. */
declare class Writes {
    #private;
    /** @type {string | null} The position for the next write, or `null` if the namespace is eventual. */
    position: string | null;
    /** @type {{ node: number } | null} The node where writes of this client may still wait, as an index into its addresses. */
    outbox: {
        node: number;
    } | null;
    /** Returns the number of a new write. */
    begin(): number;
    /** @param {number} number */
    end(number: number): void;
    /**
     * Notes the answer to a write that may be deferred.
     * @param {number} node
     * @param {boolean} isDeferred
     * @param {Writes["outbox"] | undefined} before The outbox when the write was sent.
     */
    submitted(node: number, isDeferred: boolean, before: Writes["outbox"] | undefined): void;
    /**
     * Returns the headers with which a write runs at most once.
     * @param {number} number
     * @param {string} position
     */
    headers(number: number, position: string): {
        "idempotency-key": string;
        "duet-attempt": string;
    };
}
/** The writes that a client has made or seen. */
export declare class Session {
    #private;
    writes: Writes;
    /** @param {Writes} writes */
    constructor(writes?: Writes);
    /** The tokens for the next request. Those of very many watches take several requests. */
    get tokens(): string[];
    /**
     * Returns another session of the same client.
     * @param {string} text
     */
    separate(text: string): Session;
    /**
     * Replaces tokens by a text that covers them.
     * @param {string[]} covered
     * @param {string | null} text
     */
    answered(covered: string[], text: string | null): void;
    /**
     * @param {object} watch
     * @param {string} token
     */
    watched(watch: object, token: string): void;
}
export {};
