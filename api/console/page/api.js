// Calls to the server, and their repetition.

import { redraw } from "./dom.js";
import { encodeQuery } from "./duet/encoding.js";
import { problem } from "./duet/error.js";
import { Client } from "./duet/index.js";

/** `needs` is the code of the server's refusal while the page has no valid token. */
export const entrance = { needs: null };

/** In an eventual namespace, the replica that takes a save compares in the same step. So of two saves at once, one is refused or listed as a conflict. */
function fetchComparing(url, options) {
  const headers = new Headers(options.headers);
  headers.set("duet-compare", "replica");
  return fetch(url, { ...options, headers });
}

const connect = () => new Client([new URL(".", location.href).href], { token: sessionStorage.getItem("token") ?? undefined, fetch: fetchComparing });

/** The client for the HTTP API, with the present token. */
export let duet = connect();

export function keepToken(token) {
  if (token) sessionStorage.setItem("token", token);
  else sessionStorage.removeItem("token");
  entrance.needs = null;
  duet = connect();
}

/** Returns a handle whose reads are current if possible. A node that is cut off answers from its copy, and the handle's `age` tells that. */
export const reader = (name) => duet.namespace(name).tuned({ freshness: "if-possible" });

export const hasToken = () => sessionStorage.getItem("token") !== null;

export const NO_SERVER = { code: "no_server", message: "the server of the console does not answer" };

/** Makes one of the console's own calls. Returns the answer, or throws an error with a `code` and a `message`. */
export async function call(name, argument) {
  const token = sessionStorage.getItem("token");
  const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
  let answer;
  try {
    const signal = AbortSignal.timeout(30_000);
    answer = await (await fetch(`api/${name}`, { method: "POST", headers, body: JSON.stringify(argument), signal })).json();
  } catch {
    answer = { error: NO_SERVER };
  }
  if (!answer.error) return answer;
  if (answer.error.code.startsWith("needs_l") && token === sessionStorage.getItem("token")) entrance.needs = answer.error.code;
  throw answer.error;
}

/** Fetches one list of a namespace from the HTTP API. If the list still has the `etag` of `known`, it returns `known`. */
export async function fetchList(namespace, route, query, known) {
  const token = sessionStorage.getItem("token");
  const all = { authorization: token && `Bearer ${token}`, "duet-session": duet.namespace(namespace).session, "if-none-match": known?.etag };
  const options = { headers: Object.entries(all).filter(([, value]) => value), signal: AbortSignal.timeout(30_000) };
  const answer = await fetch(`v1/ns/${encodeURIComponent(namespace)}/${route}?${encodeQuery(query)}`, options).catch(() => Promise.reject(NO_SERVER));
  if (answer.status === 304) return known;
  if (!answer.ok) throw problem(answer.status, await answer.text());
  return { ...(await answer.json()), etag: answer.headers.get("etag") };
}

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** An answer that is fetched again and again while the page is visible. After an error, the last `value` stays. */
export class Live {
  value = null;
  error = null;
  #round = 0;
  #isStopped = false;

  constructor(ms, fetch) {
    Object.assign(this, { ms, fetch });
    this.refresh();
  }

  /** Fetches it now. Answers to earlier requests are ignored. */
  async refresh() {
    const round = ++this.#round;
    while (round === this.#round && !this.#isStopped) {
      const began = performance.now();
      if (!document.hidden && !entrance.needs) {
        const result = await this.fetch(this.value).then((value) => ({ value, error: null, at: Date.now() }), (error) => ({ error }));
        if (round !== this.#round) return;
        if (!this.error) this.failedSince = Date.now();
        Object.assign(this, result);
        redraw();
      }
      // A large cluster is asked less often.
      await pause(Math.max(this.ms, Math.min(performance.now() - began, 3 * this.ms)));
    }
  }

  stop() {
    this.#isStopped = true;
    this.#round++;
  }
}
