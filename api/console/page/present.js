// Values side by side, so that the user decides with the present one in view.
// @ts-check

import { Live, reader } from "./api.js";
import { h, redraw } from "./dom.js";
import { waiting } from "./parts.js";
import { NO_VERSION, comparable, isSame } from "./values.js";

/** @import { Condition, Data, Entry } from "../../../client/javascript/src/index.js" */
/** @typedef {{ key: Data, type?: string, name?: Data }} Place A key, or an element of its counter, set or map. */
/** @typedef {{ value: Data | null, version?: string, entry?: Entry | null }} Present */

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
  if (entry || type) return { value: entry?.value ?? null, version: entry?.version, entry };
  for await (const { type } of namespace.elements({ key, page: 1, keysOnly: true })) return { value: `(a ${type})` };
  return { value: null };
}

/**
 * Returns the conditions that a place still has the value which the user sees.
 * @param {Place} place
 * @param {Present | null} shown
 * @returns {Condition[]}
 */
export function asShown({ key, type, name = "" }, shown) {
  if (!shown) return [];
  const { value, version } = shown;
  if (type === "counter") {
    const bound = { key, number: BigInt(String(value ?? 0)) };
    return [{ at_least: bound }, { at_most: bound }];
  }
  if (type === "set") return [value === null ? { lacks_member: { key, member: name } } : { has_member: { key, member: name } }];
  if (type === "map") return [value === null ? { lacks_field: { key, field: name } } : { field: { key, field: name, is: value } }];
  // A counter, a set or a map has no plain value.
  if (value === null || !version) return [{ absent: { key } }];
  return [version === NO_VERSION ? { value: { key, is: value } } : { version: { key, is: version } }];
}

/**
 * Follows a value while a dialog is open. If the action `replaces` it, the user must confirm each later value: it may have
 * appeared just before the click.
 * @param {string} namespace
 * @param {Place} place
 * @param {boolean} replaces
 */
export function followPresent(namespace, place, replaces) {
  /** @type {Present | null} */
  let seen = null;
  const live = new Live(1000, async () => {
    const found = await presentAt(namespace, place);
    seen ??= found;
    return found;
  });
  const latest = () => /** @type {Present | null} */ (live.value);
  const isOvertaken = () => replaces && latest() !== null && !(seen?.version === latest()?.version && isSame(seen?.value, latest()?.value));

  const view = () => {
    const shown = live.error ? null : latest();
    if (!shown) return h("div.side", h("p", h("strong", "Now")), waiting(live));
    const accept = h("button", { type: "button", onclick: () => ((seen = shown), redraw()) }, "I have seen it");
    const notice = h("div.notice.warning", { key: "overtaken", role: "status" }, h("p", "Another client has changed this value."), accept);
    return [titled("Now", shown.value), isOvertaken() && notice];
  };
  return { seen: () => seen, isReady: () => seen !== null && !isOvertaken(), view, hasFailed: () => Boolean(live.error), stop: () => live.stop() };
}
