import { checked, encodeJson } from "./encoding.js";
import { Namespace } from "./namespace.js";
import { Session } from "./session.js";
import { Transport, pause } from "./transport.js";

/** @import { Query } from "./encoding.js" */
/** @import { Options } from "./transport.js" */

/** @typedef {"strong" | "eventual"} Mode */
/** @typedef {{ name: string, mode: Mode, epoch: number, phase: string, members: number[], copies: number, leader: number | null }} NamespaceInfo */
/** @typedef {{ id: number, address: string, reachable: boolean }} NodeInfo */
/** @typedef {{ cluster: string, healthy: boolean, problems: string[], notes: string[], nodes: NodeInfo[] }} Status */
/** @typedef {{ node: number, reachable: boolean, state: string, keys: number | null, writes: number | null }} Member */
/** @typedef {{ from: Mode, to: Mode, members: Member[], blocks: string[], notes: string[], stopped_ms: number | null }} Plan */

/** A client of a cluster. Use one for the whole program. */
export class Client {
  #transport;
  /** @type {Map<string, Namespace>} */
  #namespaces = new Map();

  /**
   * @param {string | string[]} addresses The URLs of some nodes. A string can have several, with commas between them.
   * @param {Options} options
   */
  constructor(addresses, options = {}) {
    this.#transport = new Transport(typeof addresses === "string" ? addresses.split(/\s*,\s*/) : addresses, checked(options, "user", "password", "token", "timeout", "fetch"));
  }

  /**
   * Returns a namespace, without a request.
   * @param {string} name
   */
  namespace(name) {
    const namespace = this.#namespaces.get(name) ?? new Namespace(this.#transport, pathOf(name), new Session());
    this.#namespaces.set(name, namespace);
    return namespace;
  }

  /** @returns {Promise<Status>} */
  status() {
    return this.request("GET", "/v1/status");
  }

  /** @returns {Promise<NamespaceInfo[]>} */
  async namespaces() {
    return (await this.request("GET", "/v1/ns")).namespaces;
  }

  /**
   * @param {string} name
   * @param {{ mode?: Mode, replicas?: number, members?: number[], copies?: number }} options
   * @returns {Promise<NamespaceInfo>}
   */
  createNamespace(name, options = {}) {
    return this.request("PUT", pathOf(name), options);
  }

  /**
   * Deletes a namespace with all its data.
   * @param {string} name
   */
  async deleteNamespace(name) {
    await this.request("DELETE", pathOf(name), undefined, { confirm: name });
  }

  /**
   * Allows or forbids deferred writes in a strong namespace.
   * @param {string} name
   * @param {boolean} enabled
   */
  async setDeferred(name, enabled) {
    await this.request("PUT", `${pathOf(name)}/deferring`, { enabled });
  }

  /**
   * Predicts a switch, and changes nothing.
   * @param {string} name
   * @param {Mode} to
   * @param {{ without?: number[] }} options
   * @returns {Promise<Plan>}
   */
  planSwitch(name, to, options = {}) {
    const { without } = checked(options, "without");
    return this.#transport.json({ method: "POST", path: `${pathOf(name)}/switch/plan`, body: encodeJson({ to, without }), repeat: "always" });
  }

  /**
   * Switches the mode. Unless `wait` is false, it waits until the switch has ended or was aborted.
   * @param {string} name
   * @param {Mode} to
   * @param {{ without?: number[], wait?: boolean }} options
   * @returns {Promise<NamespaceInfo>}
   */
  async switch(name, to, options = {}) {
    const { without, wait = true } = checked(options, "without", "wait");
    let info = await this.request("POST", `${pathOf(name)}/switch`, { to, without });
    while (wait && info.phase === "switching") info = await pause(50).then(() => this.request("GET", pathOf(name)));
    return info;
  }

  /**
   * @param {string} name
   * @returns {Promise<NamespaceInfo>}
   */
  abortSwitch(name) {
    return this.request("DELETE", `${pathOf(name)}/switch`);
  }

  /**
   * Calls any route with JSON, such as those for rights and quotas.
   * @param {string} method
   * @param {string} path
   * @param {unknown} [body]
   * @param {Query} [query]
   * @returns {Promise<any>}
   */
  request(method, path, body, query) {
    if (!path.startsWith("/")) throw new TypeError("a path begins with a slash, as in /v1/whoami");
    return this.#transport.json({ method, path, query, body: encodeJson(body) });
  }
}

/** @param {string} name */
function pathOf(name) {
  if (/^\.{0,2}$/.test(name)) throw new TypeError(`a URL cannot name the namespace "${name}"`);
  return `/v1/ns/${encodeURIComponent(name)}`;
}
