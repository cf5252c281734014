// Requests through Node's own HTTP client, which takes a fraction of the processor time of `fetch`.

/** @import { Delivery, Sender } from "./http.js" */

/** The time after which an unused connection is closed, before a node or a proxy closes it under a request. */
const IDLE = 4000;

/**
 * Returns a sender with its own connections, or `undefined` outside Node.js.
 * @param {object} [secureContext] The authority and the certificate for HTTPS.
 * @returns {Sender | undefined}
 */
export function nodeSender(secureContext) {
  // An import of a module of Node.js would keep the package out of browsers.
  const { process } = /** @type {any} */ (globalThis);
  if (!process?.getBuiltinModule) return undefined;

  const { Readable } = process.getBuiltinModule("stream");
  /** @type {Map<string, { module: any, agent: any, host: string, port: string, prefix: string }>} */
  const servers = new Map();

  /** @param {string} address */
  const serverAt = (address) => {
    const { protocol, hostname, port, pathname } = new URL(address);
    const module = process.getBuiltinModule(protocol.slice(0, -1));
    const { proxyEnv } = module.globalAgent.options;
    const agent = new module.Agent({ keepAlive: true, timeout: IDLE, secureContext, proxyEnv });
    const server = { module, agent, host: hostname.replace(/^\[|\]$/g, ""), port, prefix: pathname.replace(/\/$/, "") };
    servers.set(address, server);
    return server;
  };

  return (address, target, { method, headers, body, streams }) => {
    const { module, agent, host, port, prefix } = servers.get(address) ?? serverAt(address);
    // Node.js would send the body of a DELETE without its length.
    if (body) headers["content-length"] = String(body.length);
    // Unlike `fetch`, this module escapes nothing in a path.
    const path = prefix + target.replace(/[^!-~]+/g, encodeURIComponent);
    const request = module.request({ agent, host, port, method, path, headers });

    let isConnected = false;
    request.on("socket", (/** @type {any} */ socket) => {
      if (socket.connecting) socket.once(socket.encrypted ? "secureConnect" : "connect", () => (isConnected = true));
      else isConnected = true;
    });

    /** @type {Delivery["answer"]} */
    const answer = new Promise((resolve, reject) => {
      request.on("error", reject).on("response", (/** @type {any} */ response) => {
        const status = response.statusCode;
        const head = { status, headers: { get: (/** @type {string} */ name) => response.headers[name] ?? null } };
        if (streams && status < 300) return resolve({ ...head, body: new Uint8Array(), stream: Readable.toWeb(response) });

        /** @type {Uint8Array[]} */
        const parts = [];
        response.on("data", (/** @type {Uint8Array} */ part) => parts.push(part));
        response.on("error", reject).on("end", () => resolve({ ...head, body: joined(parts), stream: null }));
      });
    });
    request.end(body);
    return { answer, abort: () => request.destroy(), isUnsent: () => !isConnected, end: () => {} };
  };
}

/**
 * Returns a copy, since a part may be a view of a buffer with other answers.
 * @param {Uint8Array[]} parts
 */
function joined(parts) {
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    whole.set(part, offset);
    offset += part.length;
  }
  return whole;
}
