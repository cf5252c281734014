// A client for the HTTP API of Duet. The manual is docs/languages.md. All times are in milliseconds.

export { Deferred } from "./batch.js";
export { Client } from "./client.js";
export { Entry } from "./encoding.js";
export { DuetError } from "./error.js";
export { Lease } from "./lease.js";
export { Lock } from "./lock.js";
export { Mirror } from "./mirror.js";
export { Namespace } from "./namespace.js";
export { Watch } from "./watch.js";

/** @typedef {import("./batch.js").BatchResult} BatchResult */
/** @typedef {import("./batch.js").Condition} Condition */
/** @typedef {import("./batch.js").DeferredWrite} DeferredWrite */
/** @typedef {import("./batch.js").Fate} Fate */
/** @typedef {import("./batch.js").Step} Step */
/** @typedef {import("./client.js").Mode} Mode */
/** @typedef {import("./encoding.js").Conflict} Conflict */
/** @typedef {import("./encoding.js").Data} Data */
/** @typedef {import("./options.js").CallOptions} CallOptions */
/** @typedef {import("./options.js").Tuning} Tuning */
/** @typedef {import("./transport.js").Options} Options */
/** @typedef {import("./watch.js").WatchEvent} WatchEvent */
