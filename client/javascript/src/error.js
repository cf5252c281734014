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

/** @param {string} awaited */
export const timedOut = (awaited) => new DuetError("timed_out", "retry", `the time ran out while the call waited for ${awaited}`);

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

  // A browser shows a redirect as the status 0.
  if (status < 400) return new DuetError("http_error", "caller", "the server redirects the request; give the client the final address");
  return new DuetError("http_error", classOf(status), `the server has answered with the status ${status}`);
}

/**
 * @param {number} status
 * @returns {ErrorClass}
 */
function classOf(status) {
  // Some proxies also answer 503 after they have passed the request on.
  if (status >= 500) return "unknown";
  return status === 408 || status === 429 ? "retry" : "caller";
}
