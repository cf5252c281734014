// Uses openapi-fetch as the OpenAPI document describes it, with the node in DUET_URLS.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

// Only `require` searches NODE_PATH.
const { default: createClient } = createRequire(import.meta.url)("openapi-fetch");

const KEY = "/v1/ns/{namespace}/keys/{key}";
const api = createClient({ baseUrl: process.env.DUET_URLS });
const at = (key) => ({ params: { path: { namespace: "kiosk", key } } });
const stored = async (key) => (await api.GET(KEY, { ...at(key), parseAs: "text" })).data;

await api.PUT("/v1/ns/{namespace}", { ...at(), body: {} });

// The library encodes each body as JSON, unless a call turns that off.
await api.PUT(KEY, { ...at("order/1"), body: "two coffees", bodySerializer: (body) => body });
assert.equal(await stored("order/1"), "two coffees");

// Numbers and batches are JSON, so they need no option.
assert.equal((await api.POST("/v1/ns/{namespace}/counters/{key}", { ...at("tea"), body: 3 })).data, 3);
const sale = {
  if: [{ at_least: { key: "tea", number: 2 } }],
  then: [{ add: { key: "tea", amount: -2 } }, { put: { key: "order/2", value: "two teas" } }],
};
assert((await api.POST("/v1/ns/{namespace}/batch", { ...at(), body: sale })).data.held);
assert.equal(await stored("order/2"), "two teas");
