import { timedOut } from "./error.js";
import { EXPIRED, until } from "./waiting.js";

/** @import { Options, Transport } from "./transport.js" */

export const LOGIN = "/v1/login";

/** The token of a client. With a password, all requests that need a new token share one login. */
export class Credentials {
  #transport;
  #account;
  #token;
  /** @type {Promise<string> | undefined} */
  #login;

  /**
   * @param {Transport} transport
   * @param {Options} options
   */
  constructor(transport, { user, password, token }) {
    if ((user === undefined) !== (password === undefined) || token === "" || (token && user !== undefined)) {
      throw new TypeError("give either a user and a password, or a token that is not empty");
    }
    this.#transport = transport;
    this.#account = user === undefined ? undefined : JSON.stringify({ user, password });
    this.#token = token;
  }

  /**
   * Returns the token, if the client has a user. If the caller gives up, the login continues for the other callers.
   * @param {number} deadline
   * @param {AbortSignal} [signal]
   */
  async token(deadline, signal) {
    if (this.#token || !this.#account) return this.#token;

    this.#login ??= this.#logIn().finally(() => (this.#login = undefined));
    const token = await until(this.#login, deadline, signal);
    if (token === EXPIRED) throw timedOut("the login");
    return token;
  }

  /**
   * Notes that a node has refused a token. Returns whether the client can get another one.
   * @param {string | undefined} token
   */
  refused(token) {
    if (!this.#account) return false;
    if (token === this.#token) this.#token = undefined;
    return true;
  }

  /** @returns {Promise<string>} */
  async #logIn() {
    const { token } = await this.#transport.json({ method: "POST", path: LOGIN, body: this.#account, repeat: "always" });
    this.#token = token;
    return token;
  }
}
