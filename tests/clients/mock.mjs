// A server on loopback that plays a node, for faults that must come at an exact moment.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as pause } from "node:timers/promises";

/** The mock's cluster is a day ahead of this machine. */
export const clusterTime = () => Math.floor(performance.timeOrigin + performance.now()) + 86_400_000;

/** One request to the mock. Without a call of its methods, it never gets an answer. */
class Exchange {
  constructor(request, body, response) {
    const url = new URL(request.url, "http://127.0.0.1");
    this.method = request.method;
    this.path = url.pathname;
    this.query = Object.fromEntries(url.searchParams);
    this.headers = request.headers;
    this.body = body;
    this.response = response;
    this.closed = once(response, "close");
  }

  answer(body = "", headers = {}, status = 200) {
    this.response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
  }

  refuse(code, kind = "retry", headers = {}) {
    this.answer({ code, class: kind, detail: code }, headers, kind === "retry" ? 503 : 400);
  }

  event(kind, data = {}, id = undefined) {
    this.response.write(`event: ${kind}\ndata: ${JSON.stringify(data)}\n${id ? `id: ${id}\n` : ""}\n`);
  }
}

/** Starts a mock that ends with the test. */
export async function mock(test, handle, { tellsTime = true } = {}) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const exchange = new Exchange(request, await text(request).catch(() => ""), response);
    if (tellsTime) response.setHeader("duet-time-ms", clusterTime());
    requests.push(exchange);
    handle(exchange, requests.length);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}`, requests };
}

/** Returns a handler that refuses numbered writes, as an eventual namespace does. */
export const eventual = (handle) => (request) =>
  request.headers["duet-attempt"] ? request.refuse("session_expired") : handle(request);

/** Waits until a function returns something, and returns that. */
export async function eventually(condition) {
  while (!condition()) await pause(5);
  return condition();
}

export async function all(items) {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}
