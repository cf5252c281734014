/** @typedef {"retry" | "caller" | "fatal" | "unknown"} ErrorClass */
export type ErrorClass = "retry" | "caller" | "fatal" | "unknown";
/** A request that has failed. */
export declare class DuetError extends Error {
    /** A name for programs, such as `compare_failed`. */
    code: string;
    /** After `unknown`, the write may have run. After all others, it has not. */
    kind: ErrorClass;
    /**
     * @param {string} code
     * @param {ErrorClass} kind
     * @param {string} message
     */
    constructor(code: string, kind: ErrorClass, message: string);
}
/**
 * Returns a handler that turns the error with this code into `null`.
 * @param {string} code
 * @returns {(error: unknown) => null}
 */
export declare const ignoring: (code: string) => (error: unknown) => null;
/** @param {unknown} error */
export declare const isPassing: (error: unknown) => boolean;
/** @param {string} awaited */
export declare const timedOut: (awaited: string) => DuetError;
/**
 * Reads the body of an error. One without a code comes from a proxy, or from a limit of the server.
 * @param {number} status
 * @param {string} text
 */
export declare function problem(status: number, text: string): DuetError;
