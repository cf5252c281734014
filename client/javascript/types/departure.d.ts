/** The watch over one call of `fetch`. */
export declare class Departure {
    #private;
    /** @param {string} url */
    constructor(url: string);
    /** Whether the request has certainly not been written to a connection. */
    get isUnsent(): boolean;
    /**
     * @param {string} url
     * @param {object} request
     */
    note(url: string, request: object): void;
    end(): void;
}
