// Values side by side, so that the user decides with the present one in view.
// @ts-check

import { Live, reader } from "./api.js";
import { h } from "./dom.js";
import { waiting } from "./parts.js";
import { comparable } from "./values.js";

/** @import { Data } from "../../../client/javascript/src/index.js" */
/** @typedef {{ key: Data, type?: string, name?: Data }} Place A key, or an element of its counter, set or map. */
/** @typedef {{ value: Data | null, version?: string }} Present */

/**
 * Shows a value under a title. `null` stands for none.
 * @param {string} title
 * @param {Data | null} value
 * @param {string} [about]
 */
export function titled(title, value, about) {
  const { text, cut, escaped } = comparable(value ?? "");
  const notes = [escaped && "It is shown with escapes such as \\x00.", cut && "This is only its beginning."].filter(Boolean).join(" ");
  const content = text ? h("pre.value", { tabindex: 0, role: "group", "aria-label": title }, text) : h("p.quiet", value === null ? "No value" : "An empty value");
  return h("div.side", { key: title }, h("p", h("strong", title), about && h("span.quiet", ` ${about}`)), content, notes && h("p.quiet", notes));
}

/**
 * @param {string} name The namespace.
 * @param {Place} place
 * @returns {Promise<Present>}
 */
export async function presentAt(name, { key, type, name: element = "" }) {
  const namespace = reader(name);
  if (type === "counter") return { value: (await namespace.counter(key))?.toString() ?? null };
  if (type === "set") return { value: (await namespace.hasMember(key, element)) ? element : null };
  const entry = await (type === "map" ? namespace.field(key, element) : namespace.get(key));
  if (entry || type) return { value: entry?.value ?? null, version: entry?.version };
  for await (const { type } of namespace.elements({ key, page: 1, keysOnly: true })) return { value: `(a ${type})` };
  return { value: null };
}

/**
 * Follows a value while a dialog is open.
 * @param {string} namespace
 * @param {Place} place
 */
export function followPresent(namespace, place) {
  const live = new Live(1000, () => presentAt(namespace, place));
  const now = () => /** @type {Present | null} */ (live.error ? null : live.value);
  const view = () => {
    const shown = now();
    return shown ? titled("Now", shown.value) : h("div.side", h("p", h("strong", "Now")), waiting(live));
  };
  return { now, view, hasFailed: () => Boolean(live.error), stop: () => live.stop() };
}
