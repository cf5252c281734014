// Checks of arguments. JavaScript converts almost anything into a string, so a wrong argument would often change its meaning.
//
// Each check takes a value and its name. It returns the value for the request, or throws a TypeError.

import { span, typeOf } from "./encoding.js";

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
export function options(given, checks, owner = "the options") {
  const names = Object.keys(checks);
  if (typeOf(given) !== "Object") refuse(given, owner, `an object with some of: ${names.join(", ")}`);
  for (const name in given) {
    if (!names.includes(name)) throw new TypeError(`${owner} cannot have ${name}, only: ${names.join(", ")}`);
  }

  /** @type {any} */
  const checked = {};
  for (const name of names) {
    const value = given[name];
    // `ifVersion: null` could also mean "only if the key is absent", so its check refuses it.
    const isAbsent = value === undefined || (value === null && checks[name] !== version);
    if (!isAbsent) checked[name] = checks[name](value, name);
  }
  return checked;
}

/**
 * Refuses an option together with any of some others.
 * @param {Record<string, unknown>} given
 * @param {string} name
 * @param {string[]} others
 */
export function excludes(given, name, ...others) {
  /** @param {string} option */
  const has = (option) => given[option] !== undefined && given[option] !== false;
  const other = has(name) && others.find(has);
  if (other) throw new TypeError(`give either ${name} or ${other}, not both`);
}

/**
 * Checks a value. It copies bytes, because the caller may reuse its buffer before the request is sent.
 * @param {unknown} given
 * @returns {Data}
 */
export function value(given, name = "the value") {
  if (given instanceof Uint8Array) return Uint8Array.prototype.slice.call(given);
  if (typeof given !== "string") return refuse(given, name, "a string or a Uint8Array");
  if (/\p{Surrogate}/u.test(given)) throw new TypeError(`${name} has half of a surrogate pair, which UTF-8 cannot hold`);
  return given;
}

/**
 * Checks a key, a member, a field or an id. A whole number stands for its digits.
 * @param {unknown} given
 */
export function key(given, name = "the key") {
  return Number.isSafeInteger(given) || typeof given === "bigint" ? String(given) : value(given, name);
}

/** @type {Check<string>} Returns the digits of a number for a counter. */
export const integer = (given, name) => {
  const hasDigits = typeof given === "string" && /^[+-]?\d+$/.test(given);
  const isExact = Number.isSafeInteger(given) || typeof given === "bigint" || hasDigits;
  if (isExact && BigInt.asIntN(64, BigInt(given)) === BigInt(given)) return String(given);
  return refuse(given, name, "a whole number of up to 64 bits, and a bigint from 2 ** 53 on");
};

/** @type {Check<string>} Returns the id of a lease. */
export const lease = (given, name) => {
  const id = given?.id ?? given;
  return typeof id === "string" && /^[\da-f]{1,16}$/i.test(id) ? id : refuse(given, name, "a Lease or its id");
};

/** @type {Check<boolean>} */
export const flag = that("true or false", (given) => typeof given === "boolean");
/** @type {Check<string>} */
export const string = that("a string", (given) => typeof given === "string");
/** @type {Check<number>} */
export const count = that("a whole number from 0", (given) => Number.isSafeInteger(given) && given >= 0);
/** @type {Check<number>} */
export const positive = that("a whole number from 1", (given) => Number.isSafeInteger(given) && given > 0);
/** @type {Check<number>} */
export const wait = that("a number of milliseconds", (given) => typeof given === "number" && !Number.isNaN(given));
/** @type {Check<number>} */
export const timeout = that("a number of milliseconds above 0", (given) => typeof given === "number" && given > 0);
/** @type {Check<number>} */
export const period = that("a finite number of milliseconds above 0", (given) => Number.isFinite(given) && given > 0);
/** @type {Check<AbortSignal>} */
export const signal = that("an AbortSignal", (given) => typeof given?.throwIfAborted === "function");
/** @type {Check<any>} */
export const callback = that("a function", (given) => typeof given === "function");

export const version = matching("the version of an entry", /^[!-~]+$/);

/**
 * Returns the check of a time for a node: milliseconds, a text with units such as `30s`, or one of some words.
 * @param {string[]} words
 * @returns {Check<string | undefined>}
 */
export function time(...words) {
  return (given, name) => {
    const hasUnits = typeof given === "string" && /^([\d.]+(ms|s|m|h|d))+$/.test(given);
    if (hasUnits || words.includes(given) || (Number.isFinite(given) && given >= 0)) return span(given);
    return refuse(given, name, ["a number of milliseconds", ...words.map((word) => `"${word}"`)].join(" or "));
  };
}

/**
 * @template T
 * @param {Check<T>} check
 * @returns {Check<T[]>}
 */
export function listOf(check) {
  return (given, name) => {
    if (!Array.isArray(given)) return refuse(given, name, "an array");
    return Array.from(given, (item, index) => check(item, `${name}[${index}]`));
  };
}

/**
 * @param {string} expected
 * @param {RegExp} pattern
 * @returns {Check<string>}
 */
export function matching(expected, pattern) {
  return that(expected, (given) => typeof given === "string" && pattern.test(given));
}

/**
 * @param {string} expected
 * @param {(given: any) => boolean} isRight
 * @returns {Check<any>}
 */
export function that(expected, isRight) {
  return (given, name) => (isRight(given) ? given : refuse(given, name, expected));
}

/**
 * Throws the error for a wrong argument. It quotes no string, which could be a secret.
 * @param {unknown} given
 * @param {string} name
 * @param {string} expected
 * @returns {never}
 */
export function refuse(given, name, expected) {
  const isQuoted = given === undefined || given === null || typeof given === "number";
  throw new TypeError(`${name} must be ${expected}, not ${isQuoted ? given : `this ${typeOf(given)}`}`);
}
