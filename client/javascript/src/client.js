import * as check from "./arguments.js";
import { encodeJson, typeOf } from "./encoding.js";
import { environment } from "./environment.js";
import { DuetError } from "./error.js";
import { Namespace } from "./namespace.js";
import { CALL } from "./options.js";
import { Requests } from "./requests.js";
import { Session } from "./session.js";
import { Transport } from "./transport.js";
import { pause } from "./waiting.js";

/** @import { Query } from "./encoding.js" */
/** @import { CallOptions } from "./options.js" */
/** @import { Options } from "./transport.js" */

/** @typedef {"strong" | "eventual"} Mode */
/** @typedef {{ name: string, mode: Mode, epoch: number, phase: string, members: number[], copies: number, leader: number | null }} NamespaceInfo */
/** @typedef {{ id: number, address: string, reachable: boolean }} NodeInfo */
/** @typedef {{ cluster: string, healthy: boolean, problems: string[], notes: string[], nodes: NodeInfo[] }} Status */
/** @typedef {{ node: number, reachable: boolean, state: string, keys: number | null, writes: number | null }} Member */
/** @typedef {{ from: Mode, to: Mode, members: Member[], blocks: string[], notes: string[], costs: string[], stopped_ms: number | null }} Plan */

/** The time between two looks at a switch. */
const SWITCH_POLL = 50;

const checkMode = check.matching('"strong" or "eventual"', /^(strong|eventual)$/);
const checkNodes = check.listOf(check.positive);
const checkMethod = check.matching("a method such as GET", /^(GET|HEAD|PUT|POST|PATCH|DELETE)$/i);
const checkPath = check.matching("a path without a query, such as /v1/whoami", /^\/[^?#]*$/);

const OPTIONS = { user: check.string, password: check.string, token: check.string, timeout: check.timeout, fetch: check.callback };
const CREATION = { ...CALL, mode: checkMode, replicas: check.count, members: checkNodes, copies: check.count };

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
    this.#transport = new Transport(addresses, check.options(options, OPTIONS));
  }

  /**
   * Returns a client for the variables of `client.env`: `DUET_URLS`, `DUET_CACERT`, `DUET_CERT` and `DUET_KEY`. It needs Node.js.
   * With the option `fetch`, that function must trust the authority and show the certificate.
   * @param {Options} options
   */
  static fromEnv(options = {}) {
    const { addresses, sender } = environment();
    const client = new Client(addresses, options);
    if (sender && !options.fetch) client.#transport.sender = sender;
    return client;
  }

  /**
   * Returns a namespace, without a request.
   * @param {string} name
   */
  namespace(name) {
    let namespace = this.#namespaces.get(name);
    if (!namespace) {
      const session = new Session(pathOf(name), this.#transport.clock);
      namespace = new Namespace(new Requests(this.#transport, session));
      this.#namespaces.set(name, namespace);
    }
    return namespace;
  }

  /**
   * @param {CallOptions} options
   * @returns {Promise<Status>}
   */
  status(options = {}) {
    return this.request("GET", "/v1/status", undefined, {}, options);
  }

  /**
   * @param {CallOptions} options
   * @returns {Promise<NamespaceInfo[]>}
   */
  async namespaces(options = {}) {
    return (await this.request("GET", "/v1/ns", undefined, {}, options)).namespaces;
  }

  /**
   * @param {string} name
   * @param {CallOptions & { mode?: Mode, replicas?: number, members?: number[], copies?: number }} options
   * @returns {Promise<NamespaceInfo>}
   */
  async createNamespace(name, options = {}) {
    const { timeout, signal, ...creation } = check.options(options, CREATION);
    if (creation.members?.length && creation.members.length !== creation.replicas) check.excludes(creation, "replicas", "members");
    return this.request("PUT", pathOf(name), creation, {}, { timeout, signal });
  }

  /**
   * Deletes a namespace with all its data.
   * @param {string} name
   * @param {CallOptions} options
   */
  async deleteNamespace(name, options = {}) {
    await this.request("DELETE", pathOf(name), undefined, { confirm: name }, options);
  }

  /**
   * Allows or forbids deferred writes in a strong namespace.
   * @param {string} name
   * @param {boolean} enabled
   * @param {CallOptions} options
   */
  async setDeferred(name, enabled, options = {}) {
    await this.request("PUT", `${pathOf(name)}/deferring`, { enabled: check.flag(enabled, "enabled") }, {}, options);
  }

  /**
   * Predicts a switch, and changes nothing.
   * @param {string} name
   * @param {Mode} to
   * @param {CallOptions & { without?: number[] }} options
   * @returns {Promise<Plan>}
   */
  async planSwitch(name, to, options = {}) {
    const { without, ...call } = check.options(options, { ...CALL, without: checkNodes });
    const body = encodeJson({ to: checkMode(to, "the mode"), without });
    return this.#transport.json({ method: "POST", path: `${pathOf(name)}/switch/plan`, body, repeat: "always", ...call });
  }

  /**
   * Switches the mode. Unless `wait` is false, it waits until the switch has ended or was aborted.
   * Only this call's own `timeout` or `signal` ends that wait early. The switch then continues.
   * @param {string} name
   * @param {Mode} to
   * @param {CallOptions & { without?: number[], wait?: boolean }} options
   * @returns {Promise<NamespaceInfo>}
   */
  async switch(name, to, options = {}) {
    const { without, wait = true, ...call } = check.options(options, { ...CALL, without: checkNodes, wait: check.flag });
    const deadline = performance.now() + (call.timeout ?? Infinity);
    let info = await this.request("POST", `${pathOf(name)}/switch`, { to: checkMode(to, "the mode"), without }, {}, call);

    while (wait && info.phase === "switching") {
      await pause(SWITCH_POLL, call.signal);
      if (performance.now() >= deadline) throw new DuetError("outcome_unknown", "unknown", "the switch is still under way");
      info = await this.#transport.json({ method: "GET", path: pathOf(name), ...call, deadline });
    }
    return info;
  }

  /**
   * @param {string} name
   * @param {CallOptions} options
   * @returns {Promise<NamespaceInfo>}
   */
  abortSwitch(name, options = {}) {
    return this.request("DELETE", `${pathOf(name)}/switch`, undefined, {}, options);
  }

  /**
   * Calls any route with JSON, such as those for permissions and quotas.
   * @param {string} method
   * @param {string} path
   * @param {unknown} [body]
   * @param {Query} [query]
   * @param {CallOptions} options
   * @returns {Promise<any>}
   */
  async request(method, path, body, query, options = {}) {
    if (/^(GET|HEAD)$/i.test(method) && body !== undefined) throw new TypeError(`a ${method} has no body; give undefined`);
    if (typeOf(query ?? {}) !== "Object") check.refuse(query, "the query", "a plain object");
    if (query?.timeout !== undefined) throw new TypeError("give the timeout in the options, after the query");

    return this.#transport.json({
      method: checkMethod(method, "the method").toUpperCase(),
      path: checkPath(path, "the path"),
      query: { ...query },
      body: encodeJson(body),
      ...check.options(options, CALL),
    });
  }
}

/** @param {string} name */
function pathOf(name) {
  if (!Number.isSafeInteger(name)) check.string(name, "the name of a namespace");
  if (/^\.{0,2}$/.test(name)) throw new TypeError(`a URL cannot name the namespace "${name}"`);
  return `/v1/ns/${encodeURIComponent(name)}`;
}
