// The variables of `client.env`, which `duet join --dir` and `duet playground` write. Only Node.js uses this file.

import { nodeSender } from "./node_http.js";

/** @import { Sender } from "./http.js" */

/**
 * Returns the URLs of the nodes, and a sender that trusts the cluster's authority and shows the client's certificate.
 * @returns {{ addresses: string, sender: Sender | undefined }}
 */
export function environment() {
  // An import of a module of Node.js would keep the package out of browsers.
  const { process } = /** @type {any} */ (globalThis);
  if (!process?.getBuiltinModule) throw new TypeError("fromEnv needs Node.js");

  const { DUET_URLS, DUET_CACERT, DUET_CERT, DUET_KEY } = process.env;
  if (!DUET_URLS) throw new TypeError("DUET_URLS is not set; load client.env, which has it if the nodes serve the HTTP API");
  if (!DUET_CERT !== !DUET_KEY) throw new TypeError("set both DUET_CERT and DUET_KEY, or neither");

  const [fs, tls] = ["fs", "tls"].map((name) => process.getBuiltinModule(name));
  const [ca, cert, key] = [DUET_CACERT, DUET_CERT, DUET_KEY].map((path) => (path ? fs.readFileSync(path) : undefined));
  return { addresses: DUET_URLS, sender: nodeSender(tls.createSecureContext({ ca, cert, key })) };
}
