// The variables of `client.env`, which `duet join --dir` and `duet playground` write. Only Node.js uses this file.

/** The time after which an unused connection is closed, before a node or a proxy closes it under a request. */
const IDLE = 4000;
/** The statuses with which a `Response` refuses a body. */
const WITHOUT_BODY = [204, 205, 304];

/**
 * Returns the URLs of the nodes, and a `fetch` that trusts the cluster's authority and shows the client's certificate.
 * @returns {{ addresses: string, fetch: typeof globalThis.fetch }}
 */
export function environment() {
  // An import of a module of Node.js would keep the package out of browsers.
  const { process } = /** @type {any} */ (globalThis);
  if (!process?.getBuiltinModule) throw new TypeError("fromEnv needs Node.js");

  const { DUET_URLS, DUET_CACERT, DUET_CERT, DUET_KEY } = process.env;
  if (!DUET_URLS) throw new TypeError("DUET_URLS is not set; load client.env, which has it if the nodes serve the HTTP API");
  if (!DUET_CERT !== !DUET_KEY) throw new TypeError("set both DUET_CERT and DUET_KEY, or neither");

  const [fs, https, stream, tls] = ["fs", "https", "stream", "tls"].map((name) => process.getBuiltinModule(name));
  const [ca, cert, key] = [DUET_CACERT, DUET_CERT, DUET_KEY].map((path) => (path ? fs.readFileSync(path) : undefined));
  const agent = new https.Agent({ secureContext: tls.createSecureContext({ ca, cert, key }), keepAlive: true, timeout: IDLE });

  /** @param {any} answer */
  const toResponse = (answer) => {
    const hasBody = !WITHOUT_BODY.includes(answer.statusCode);
    if (!hasBody) answer.resume();
    return new Response(hasBody ? stream.Readable.toWeb(answer) : null, { status: answer.statusCode, headers: answer.headers });
  };

  // The built-in `fetch` cannot show a certificate.
  /** @type {typeof globalThis.fetch} */
  const fetch = async (url, init = {}) => {
    if (!String(url).startsWith("https:")) return globalThis.fetch(url, init);

    const headers = new Headers(init.headers);
    // Node.js would send the body of a DELETE without its length.
    if (init.body instanceof Uint8Array) headers.set("content-length", String(init.body.length));
    const options = { agent, method: init.method, headers: Object.fromEntries(headers), signal: init.signal };
    return toResponse(await new Promise((resolve, reject) => https.request(url, options, resolve).on("error", reject).end(init.body)));
  };
  return { addresses: DUET_URLS, fetch };
}
