import * as check from "./arguments.js";
import type { Data } from "./encoding.js";
export type CallOptions = {
    /**
     * The time for this call, instead of the client's. A list has this time for each page.
     */
    timeout?: number;
    /**
     * Ends the call with the signal's reason. An aborted write may have run.
     */
    signal?: AbortSignal;
};
/** @import { Data } from "./encoding.js" */
/**
 * @typedef {object} CallOptions
 * @property {number} [timeout] The time for this call, instead of the client's. A list has this time for each page.
 * @property {AbortSignal} [signal] Ends the call with the signal's reason. An aborted write may have run.
 */
export declare const CALL: {
    timeout: check.Check<number>;
    signal: check.Check<AbortSignal>;
};
export type WaitOptions = {
    timeout?: number;
    signal?: AbortSignal;
};
/** @typedef {{ timeout?: number, signal?: AbortSignal }} WaitOptions By default, the wait has no limit. */
export declare const WAIT: {
    timeout: check.Check<number>;
    signal: check.Check<AbortSignal>;
};
export type Freshness = number | "default" | "quorum" | "if-possible";
export type Tuning = {
    freshness?: Freshness;
    copies?: number;
};
/** @typedef {number | "default" | "quorum" | "if-possible"} Freshness A number is the greatest age. */
/** @typedef {{ freshness?: Freshness, copies?: number }} Tuning */
export declare const TUNING: {
    freshness: check.Check<string | undefined>;
    copies: check.Check<number>;
};
export type Read = CallOptions & {
    revision?: bigint;
    local?: boolean;
    freshness?: Freshness;
    deferred?: boolean;
};
/**
 * @typedef {CallOptions & { revision?: bigint, local?: boolean, freshness?: Freshness, deferred?: boolean }} Read
 * `deferred` reads the copy of one node, with the writes that wait there.
 */
export declare const READ: {
    timeout: check.Check<number>;
    signal: check.Check<AbortSignal>;
    revision: check.Check<string>;
    local: check.Check<boolean>;
    freshness: check.Check<string | undefined>;
    deferred: check.Check<boolean>;
};
export type Range = {
    prefix?: Data;
    from?: Data;
    to?: Data;
};
/** @typedef {{ prefix?: Data, from?: Data, to?: Data }} Range */
export declare const RANGE: {
    prefix: typeof check.key;
    from: typeof check.key;
    to: typeof check.key;
};
export type Keys = Range & {
    key?: Data;
};
/** @typedef {Range & { key?: Data }} Keys */
export declare const KEYS: {
    prefix: typeof check.key;
    from: typeof check.key;
    to: typeof check.key;
    key: typeof check.key;
};
export type Paging = {
    limit?: number;
    page?: number;
};
/** @typedef {{ limit?: number, page?: number }} Paging The most entries of the whole list, and of one request. */
export declare const PAGING: {
    limit: check.Check<number>;
    page: check.Check<number>;
};
export type Write = CallOptions & {
    ttl?: number;
};
/** @typedef {CallOptions & { ttl?: number }} Write */
export declare const WRITE: {
    timeout: check.Check<number>;
    signal: check.Check<AbortSignal>;
    ttl: check.Check<string | undefined>;
};
export type Preconditions = {
    ifVersion?: string;
    ifAbsent?: boolean;
};
/** @typedef {{ ifVersion?: string, ifAbsent?: boolean }} Preconditions */
export declare const PRECONDITIONS: {
    ifVersion: check.Check<string>;
    ifAbsent: check.Check<boolean>;
};
/**
 * Refuses options that contradict each other. A name has the same meaning in every method.
 * @param {Record<string, unknown>} options
 */
export declare function refuseContradictions(options: Record<string, unknown>): void;
