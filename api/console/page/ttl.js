// The TTL of a key: its text, and the dialog that sets, changes and removes it.
// @ts-check

import { duet } from "./api.js";
import { ask } from "./dialog.js";
import { unescaped } from "./values.js";

/** @type {Record<string, number>} */
export const UNITS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

export const TTL_HINT = "A time such as 30s, 10m, 24h or 7d. Without one, the key never expires.";

/**
 * Returns the milliseconds of a TTL, or `undefined` for an empty text.
 * @param {string} [text]
 */
export function ttlOf(text = "") {
  if (text.trim() === "") return undefined;
  const [, number, unit] = text.toLowerCase().match(/^\s*([1-9]\d{0,8}) *([smhd])\s*$/) ?? [];
  if (!number) throw new Error("a TTL must be a time such as 30s, 10m, 24h or 7d");
  return Number(number) * UNITS[unit];
}

/**
 * Returns the whole TTL that a value was given, as text for a field.
 * @param {{ writtenMs?: number, expiresMs?: number }} value
 */
export function wholeTtl({ writtenMs, expiresMs }) {
  if (!writtenMs || !expiresMs) return "";
  const seconds = Math.max(1, Math.round((expiresMs - writtenMs) / 1000));
  const [unit, ms] = Object.entries(UNITS).findLast(([, ms]) => (seconds * 1000) % ms === 0) ?? ["s", 1000];
  return `${(seconds * 1000) / ms}${unit}`;
}

/**
 * @param {string} namespace
 * @param {string} key
 * @param {{ expiresMs?: number }} value
 * @param {() => void} changed
 */
export function changeTtl(namespace, key, value, changed) {
  /** @param {Record<string, string>} values */
  const run = async ({ ttl }) => {
    const ms = ttlOf(ttl);
    if (!(await duet.namespace(namespace).expire(unescaped(key), ms ?? "never"))) throw new Error("the key no longer exists");
    changed();
    return ms ? `The key expires in ${ttl.trim()}.` : "The key never expires.";
  };
  ask({ title: "TTL from now", action: "Save", values: { ttl: wholeTtl({ writtenMs: Date.now(), expiresMs: value.expiresMs }) }, body: (form) => form.text("ttl", "TTL", { hint: TTL_HINT }), run });
}
