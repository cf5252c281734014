import type { Data } from "./encoding.js";
export type Check<T> = (value: any, name: string) => T;
/** @import { Data } from "./encoding.js" */
/**
 * @template T
 * @typedef {(value: any, name: string) => T} Check
 */
/**
 * Checks an object of options. An option that is `undefined` or `null` counts as absent.
 * @template {Record<string, Check<unknown>>} Checks
 * @param {any} given
 * @param {Checks} checks
 * @returns {{ [Name in keyof Checks]?: ReturnType<Checks[Name]> }}
 */
export declare function options<Checks extends Record<string, Check<unknown>>>(given: any, checks: Checks, owner?: string): { [Name in keyof Checks]?: ReturnType<Checks[Name]>; };
/**
 * Refuses an option together with any of some others.
 * @param {Record<string, unknown>} given
 * @param {string} name
 * @param {string[]} others
 */
export declare function excludes(given: Record<string, unknown>, name: string, ...others: string[]): void;
/**
 * Checks a value. It copies bytes, because the caller may reuse its buffer before the request is sent.
 * @param {unknown} given
 * @returns {Data}
 */
export declare function value(given: unknown, name?: string): Data;
/**
 * Checks a key, a member, a field or an id. A whole number stands for its digits.
 * @param {unknown} given
 */
export declare function key(given: unknown, name?: string): Data;
/** @type {Check<string>} Returns the digits of a number for a counter. */
export declare const integer: Check<string>;
/** @type {Check<string>} Returns the id of a lease. */
export declare const lease: Check<string>;
/** @type {Check<boolean>} */
export declare const flag: Check<boolean>;
/** @type {Check<string>} */
export declare const string: Check<string>;
/** @type {Check<number>} */
export declare const count: Check<number>;
/** @type {Check<number>} */
export declare const positive: Check<number>;
/** @type {Check<number>} */
export declare const wait: Check<number>;
/** @type {Check<number>} */
export declare const timeout: Check<number>;
/** @type {Check<number>} */
export declare const period: Check<number>;
/** @type {Check<AbortSignal>} */
export declare const signal: Check<AbortSignal>;
/** @type {Check<any>} */
export declare const callback: Check<any>;
export declare const version: Check<string>;
/**
 * Returns the check of a time for a node: milliseconds, a text with units such as `30s`, or one of some words.
 * @param {string[]} words
 * @returns {Check<string | undefined>}
 */
export declare function time(...words: string[]): Check<string | undefined>;
/**
 * @template T
 * @param {Check<T>} check
 * @returns {Check<T[]>}
 */
export declare function listOf<T>(check: Check<T>): Check<T[]>;
/**
 * @param {string} expected
 * @param {RegExp} pattern
 * @returns {Check<string>}
 */
export declare function matching(expected: string, pattern: RegExp): Check<string>;
/**
 * @param {string} expected
 * @param {(given: any) => boolean} isRight
 * @returns {Check<any>}
 */
export declare function that(expected: string, isRight: (given: any) => boolean): Check<any>;
/**
 * Throws the error for a wrong argument. It quotes no string, which could be a secret.
 * @param {unknown} given
 * @param {string} name
 * @param {string} expected
 * @returns {never}
 */
export declare function refuse(given: unknown, name: string, expected: string): never;
