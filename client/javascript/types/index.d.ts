export { Deferred } from "./batch.js";
export { Client } from "./client.js";
export { Entry } from "./encoding.js";
export { DuetError } from "./error.js";
export { Lease } from "./lease.js";
export { Lock } from "./lock.js";
export { Mirror } from "./mirror.js";
export { Namespace } from "./namespace.js";
export { Watch } from "./watch.js";
export type BatchResult = import("./batch.js").BatchResult;
export type Condition = import("./batch.js").Condition;
export type DeferredWrite = import("./batch.js").DeferredWrite;
export type Fate = import("./batch.js").Fate;
export type Step = import("./batch.js").Step;
export type Mode = import("./client.js").Mode;
export type Conflict = import("./encoding.js").Conflict;
export type Data = import("./encoding.js").Data;
export type CallOptions = import("./options.js").CallOptions;
export type Tuning = import("./options.js").Tuning;
export type Options = import("./transport.js").Options;
export type WatchEvent = import("./watch.js").WatchEvent;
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
