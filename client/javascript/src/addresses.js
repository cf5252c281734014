/**
 * The URLs of the nodes, and the node with which each request begins. A node is an index into the URLs.
 *
 * Each namespace has its own choice. Otherwise the retries of a namespace without a quorum would send all others to dead nodes.
 */
export class Addresses {
  /** @type {Map<string, number>} */
  #preferred = new Map();
  /** The choice for a namespace that has none yet. */
  #latest = 0;
  /** @type {Set<number>} The proxies whose last answer was that they reach no node. */
  badGateways = new Set();

  /** @param {string | string[]} addresses */
  constructor(addresses) {
    const list = typeof addresses === "string" ? addresses.split(/\s*,\s*/) : addresses;
    if (!Array.isArray(list) || list.length === 0 || !list.every((address) => /^https?:\/\/./.test(address))) {
      throw new TypeError("a client needs addresses such as http://127.0.0.1:7480");
    }
    this.urls = list.map(baseUrl);
  }

  /** @param {string} path */
  first(path) {
    return this.#preferred.get(namespaceOf(path)) ?? this.#latest;
  }

  /** @param {number} node */
  after(node) {
    return (node + 1) % this.urls.length;
  }

  /**
   * @param {string} path
   * @param {number} node
   */
  prefer(path, node) {
    this.#preferred.set(namespaceOf(path), node);
    this.#latest = node;
  }

  /**
   * @param {string} path
   * @param {number} node
   */
  avoid(path, node) {
    if (this.first(path) === node) this.#preferred.set(namespaceOf(path), this.after(node));
  }
}

/** @param {string} path */
const namespaceOf = (path) => /^\/v1\/ns\/([^/]+)\//.exec(path)?.[1] ?? "";

/** @param {string} address */
function baseUrl(address) {
  const url = new URL(address);
  if (url.href !== url.origin + url.pathname) {
    throw new TypeError("an address cannot have a user, a query or a fragment; give a user, password or token as an option");
  }
  return url.href.replace(/\/$/, "");
}
