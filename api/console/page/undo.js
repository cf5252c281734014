// The dialogs that give a counter, a set or a map an earlier state.
// @ts-check

import { duet, fetchList } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { asShown, titled } from "./present.js";
import { UNITS } from "./ttl.js";
import { excerpt, isSame, unescaped } from "./values.js";

/** @import { Data, Step } from "../../../client/javascript/src/index.js" */
/** @typedef {{ type?: string, name: Data, then: Data | null, now: Data | null }} Difference */

/** The most elements that the page compares, and that it puts back in one transaction. */
const ELEMENTS = 10_000;
const DIFFERENCES = 50;

/**
 * Asks for a moment, and then shows what would change.
 * @param {string} namespace
 * @param {string} escapedKey
 * @param {() => void} changed
 */
export function undoTyped(namespace, escapedKey, changed) {
  const key = unescaped(escapedKey);
  /** @type {Difference[]} */
  let found = [];
  /** @type {(values: Record<string, string>, form: { isClosed: boolean }) => Promise<string>} */
  const run = async ({ moment }, form) => {
    const all = await differences(namespace, key, await revisionOf(namespace, moment));
    if (all.length === 0) throw new Error("the key had its present state then");
    if (all.length > DIFFERENCES) throw new Error(`more than ${DIFFERENCES} elements have changed since; use duet rewind`);
    if (!form.isClosed) found = all;
    return "Compare the two states.";
  };
  ask({
    title: "An earlier state",
    action: "Compare",
    values: { moment: "10m" },
    body: (form) => form.text("moment", "Moment", { required: true, hint: "An age such as 30s, 10m or 2h, or a revision." }),
    run,
    closed: () => found.length > 0 && setTimeout(() => putBack(namespace, key, found, changed)),
  });
}

/**
 * @param {string} namespace
 * @param {string} text
 */
async function revisionOf(namespace, text) {
  const [, number, unit] = text.toLowerCase().match(/^\s*(\d{1,19}) *([smhd]?)\s*$/) ?? [];
  if (!number) throw new Error("a moment must be an age such as 30s, 10m or 2h, or a revision");
  if (!unit) return BigInt(number);
  return BigInt((await fetchList(namespace, "revision", { time_ms: Math.max(0, Date.now() - Number(number) * UNITS[unit]) })).revision);
}

/**
 * @param {string} namespace
 * @param {Data} key
 * @param {bigint} [revision]
 */
async function elementsAt(namespace, key, revision) {
  const all = await Array.fromAsync(duet.namespace(namespace).elements({ key, revision, limit: ELEMENTS + 1 }));
  if (all.length > ELEMENTS) throw new Error("the key has too many elements for this page; use duet rewind");
  // Only a member has no value of its own.
  return new Map(all.map(({ type, name = "", value }) => [`${type} ${typeof name} ${name}`, { type, name, value: type === "set" ? name : value }]));
}

/**
 * @param {string} namespace
 * @param {Data} key
 * @param {bigint} revision
 * @returns {Promise<Difference[]>}
 */
async function differences(namespace, key, revision) {
  const [then, now] = await Promise.all([elementsAt(namespace, key, revision), elementsAt(namespace, key)]);
  const all = [...new Map([...now, ...then])].map(([id, { type, name }]) => ({ type, name, then: then.get(id)?.value ?? null, now: now.get(id)?.value ?? null }));
  return all.filter(({ then, now }) => !isSame(then, now));
}

/**
 * @param {Data} key
 * @param {Difference} difference
 * @returns {Step}
 */
function stepOf(key, { type, name, then }) {
  if (type === "set") return then === null ? { remove_member: { key, member: name } } : { add_member: { key, member: name } };
  if (type === "map") return then === null ? { remove_field: { key, field: name } } : { set_field: { key, field: name, value: then } };
  return then === null ? { delete: { key } } : { set_counter: { key, number: BigInt(excerpt(then)) } };
}

/**
 * @param {string} namespace
 * @param {Data} key
 * @param {Difference[]} found
 * @param {() => void} changed
 */
function putBack(namespace, key, found, changed) {
  /** @param {Difference} difference */
  const pair = ({ type, name, then, now }) => [type === "map" && h("p", h("code", excerpt(name))), h("div.grid", titled("Earlier", then), titled("Now", now))];
  const run = async () => {
    const conditions = found.flatMap(({ type, name, now }) => asShown({ key, type, name }, { value: type === "counter" && now !== null ? excerpt(now) : now }));
    // The key may have had another type then, so the removals come first.
    const steps = found.toSorted((one, other) => Number(one.then !== null) - Number(other.then !== null)).map((difference) => stepOf(key, difference));
    if (!(await duet.namespace(namespace).transaction(conditions, steps)).held) throw new Error("the key was changed meanwhile, so nothing was saved; compare it again");
    return "The earlier state is back.";
  };
  const hasHappened = async () => {
    const now = [...(await elementsAt(namespace, key)).values()];
    return found.every(({ type, name, then }) => isSame(then, now.find((one) => one.type === type && isSame(one.name, name))?.value));
  };
  ask({ title: "Put this state back?", action: "Put it back", isWide: true, body: () => found.map(pair), run, hasHappened, closed: changed });
}
