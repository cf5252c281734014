/** @typedef {"retry" | "caller" | "fatal" | "unknown"} ErrorClass */

/** A request that has failed. */
export class DuetError extends Error {
  /**
   * @param {string} code
   * @param {ErrorClass} kind
   * @param {string} message
   */
  constructor(code, kind, message) {
    super(message);
    this.name = "DuetError";
    /** A name for programs, such as `compare_failed`. */
    this.code = code;
    /** After `unknown`, the write may have run. After all others, it has not. */
    this.kind = kind;
  }
}

/**
 * Returns a handler that turns the error with this code into `null`.
 * @param {string} code
 * @returns {(error: unknown) => null}
 */
export const ignoring = (code) => (error) => {
  if (error instanceof DuetError && error.code === code) return null;
  throw error;
};

/** @param {unknown} error */
export const isPassing = (error) => error instanceof DuetError && (error.kind === "retry" || error.kind === "unknown");

/**
 * Reads the body of an error. One without a code comes from a proxy, or from a limit of the server.
 * @param {number} status
 * @param {string} text
 */
export function problem(status, text) {
  try {
    const details = JSON.parse(text);
    if (details.code && details.class) return new DuetError(details.code, details.class, details.detail);
  } catch {
    // The status must do.
  }
  return new DuetError("http_error", status >= 500 ? "unknown" : "caller", `the server has answered with the status ${status}`);
}
