// Quotas beside their use: the page for all namespaces, the card of one, and the dialog that sets them.

import { Live, call, duet } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { action, facts, heading, namespaceLink, remember, searchField, waiting } from "./parts.js";
import { ranked, table } from "./table.js";
import { count, size } from "./words.js";

const ROWS = 200;
const UNITS = ["", "KiB", "MiB", "GiB", "TiB"];
const QUOTAS = [
  { kind: "bytes", label: "Size", text: size },
  { kind: "keys", label: "Keys", text: count },
  { kind: "disk", label: "Disk per replica", text: size },
  { kind: "requests", label: "Requests/s per node", text: count },
  { kind: "watches", label: "Watches per node", text: count },
];

function use({ kind, label, text }, { quota, used }) {
  const [limit, now] = [quota?.[kind], used?.[kind]];
  if (!quota) return h("span.quiet", "not known");
  if (limit == null) return h("span.use", now != null && text(now), h("small.quiet", "no limit"));
  if (now == null) return `up to ${text(limit)}`;
  return h("span.use", `${text(now)} of ${text(limit)}`, h("meter", { max: limit, high: 0.9 * limit, optimum: 0, value: now, "aria-label": `${label}: used part` }));
}

/** Returns a limit as text for its field, without rounding. */
function exact({ text }, limit) {
  const power = text === size && limit ? UNITS.findLastIndex((_, power) => limit % 1024 ** power === 0) : 0;
  return limit == null ? "" : `${limit / 1024 ** power} ${UNITS[power]}`.trim();
}

function parsed({ label, text }, typed) {
  const plain = typed.trim().toLowerCase().replace(/,(?=\d{3}\b)/g, "");
  if (plain === "" || plain === "off") return null;
  const [, number, prefix, binary] = plain.match(text === size ? /^(\d+(?:\.\d+)?) *(?:([kmgt])(i?)b|b)?$/ : /^(\d+)$/) ?? [];
  const limit = Math.round(number * (binary ? 1024 : 1000) ** ("kmgt".indexOf(prefix ?? "-") + 1));
  if (!Number.isSafeInteger(limit)) throw new Error(`${label} must be ${text === size ? "an amount such as 500 MiB or 2 GiB" : "a whole number"}, or empty for no limit`);
  return limit;
}

function edit(name, { quota, used }, changed) {
  const values = Object.fromEntries(QUOTAS.map((it) => [it.kind, exact(it, quota[it.kind])]));
  const field = (form, { kind, label, text }) => form.text(kind, label, { placeholder: "no limit", hint: used[kind] != null && `${text(used[kind])} in use` });
  const run = async (typed) => {
    const edits = QUOTAS.filter(({ kind }) => typed[kind] !== values[kind]).map((it) => [it.kind, parsed(it, typed[it.kind])]);
    // The request replaces all quotas, and another user may have changed some since the dialog opened.
    const path = `/v1/ns/${name}/quota`;
    await duet.request("PUT", path, { ...(await duet.request("GET", path)).quota, ...Object.fromEntries(edits) });
    changed?.();
    return `Saved the quotas of ${name}.`;
  };
  const body = (form) => [h("p.quiet", "Requests beyond a quota are refused. An empty field means no limit."), h("div.fields", QUOTAS.map((it) => field(form, it)))];
  ask({ title: `Quotas of ${name}`, action: "Save", values, body, run });
}

const editButton = (name, amounts, changed) => action("Edit", `Edit the quotas of ${name}`, () => edit(name, amounts, changed));

export function quotasCard(name, amounts) {
  const top = h("div.heading", h("h2", "Quotas"), amounts.quota && name !== "_system" && editButton(name, amounts));
  return h("section.card", { "aria-label": "Quotas" }, top, facts(...QUOTAS.map((it) => [it.label, use(it, amounts)])));
}

export function quotasPage({ filter = "" }) {
  const live = new Live(5000, () => call("quotas", { filter: filter.trim().toLowerCase() }));
  const columns = [["Namespace"], ...QUOTAS.map(({ label }, at) => [label, at < 2 ? "number" : "number wide"]), ["Actions", "actions"]];
  const cells = (row) => QUOTAS.map((it) => ranked(row.used[it.kind] ?? row.quota[it.kind], use(it, row)));
  const view = () => {
    const rows = live.value?.map((row) => [row.name, namespaceLink(row.name), ...cells(row), editButton(row.name, row, () => live.refresh())]);
    return [
      heading("Quotas", searchField("Filter by name", filter, (text) => (remember({ filter: (filter = text) }), live.refresh()))),
      (live.error || !rows) && waiting(live),
      rows && h("section.card", rows.length ? table("Quotas", columns, rows, { most: ROWS }) : h("p.quiet", "No namespace was found.")),
      live.value?.some(({ used }) => used.watches === null) && h("p.quiet", "Filter by name to see the use of further namespaces without quotas."),
      rows?.length > ROWS && h("p.quiet", `Filter by name to find the other ${count(rows.length - ROWS)}.`),
    ];
  };
  return { view, leave: () => live.stop() };
}
