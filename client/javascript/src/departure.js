// Tells whether a request has left this process. `fetch` does not, but Node.js reports it on its diagnostics channels.

/** @type {Set<Departure>} */
const watching = new Set();
/** @type {WeakSet<object>} */
const written = new WeakSet();
/** Older versions of Node.js do not report the requests that they write to a connection with HTTP/2. */
let hasHttp2 = false;

/** The watch over one call of `fetch`. */
export class Departure {
  #url;
  /** @type {object[]} All requests for the URL since the watch began. Those of other calls only make it more careful. */
  #requests = [];

  /** @param {string} url */
  constructor(url) {
    this.#url = new URL(url).href;
    if (channels) watching.add(this);
  }

  /** Whether the request has certainly not been written to a connection. */
  get isUnsent() {
    return !hasHttp2 && this.#requests.length > 0 && !this.#requests.some((request) => written.has(request));
  }

  /**
   * @param {string} url
   * @param {object} request
   */
  note(url, request) {
    if (url === this.#url) this.#requests.push(request);
  }

  end() {
    watching.delete(this);
  }
}

// An import would keep the package out of browsers.
const channels = /** @type {any} */ (globalThis).process?.getBuiltinModule?.("node:diagnostics_channel");

channels?.subscribe("undici:request:create", (/** @type {any} */ { request }) => {
  const url = `${request.origin}${request.path}`;
  for (const departure of watching) departure.note(url, request);
});
channels?.subscribe("undici:client:sendHeaders", (/** @type {any} */ { request }) => written.add(request));
channels?.subscribe("undici:client:connected", (/** @type {any} */ { socket }) => {
  hasHttp2 ||= socket.alpnProtocol === "h2";
});
