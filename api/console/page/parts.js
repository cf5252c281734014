// Parts that several pages have.

import { h, say } from "./dom.js";
import { sentence } from "./words.js";

/** Returns the address of a page. */
export function address(page, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return `#/${page}${query && "?"}${query}`;
}

export const namespaceLink = (name, text = name) => h("a", { href: address("namespace", { name }) }, text);

export const mode = (word) => h(`span.tag.${word}`, word);

/** `level` is "good", "warning" or "bad". Each has a shape of its own. */
export const state = (level, text) => h(`span.state.${level}`, text);

export const card = (heading, ...content) => h("section.card", { key: heading, "aria-label": heading }, h("h2", heading), content);

export const failure = (error) => error && h("p.notice.bad", { role: "alert" }, sentence(error.message));

export const waiting = (live) => failure(live.error) || h("p.quiet", "Loading…");

/** A list of terms and their values. Pairs without a value are left out. */
export function facts(...pairs) {
  const known = pairs.filter(([, value]) => value != null && value !== false);
  return h("dl.facts", known.map(([term, value]) => h("div", { key: term }, h("dt", term), h("dd", value))));
}

/** A table. A column is its heading and its classes: "number" aligns it to the right, and "wide" hides it on a phone. */
export function table(label, columns, rows) {
  const cell = (content, at) => (at ? h("td", { class: columns[at][1] }, content) : h("th", { scope: "row" }, content));
  return h(
    "table",
    { "aria-label": label },
    h("thead", h("tr", columns.map(([heading, kind]) => h("th", { scope: "col", class: kind }, heading)))),
    h("tbody", rows.map(([key, ...cells]) => h("tr", { key }, cells.map(cell)))),
  );
}

export function command(text) {
  const copy = async ({ currentTarget: button }) => {
    getSelection().selectAllChildren(button.previousSibling);
    await navigator.clipboard.writeText(text);
    say("Copied.");
  };
  return h("div.command", h("code", text), h("button.small", { onclick: copy, "aria-label": `Copy ${text}` }, "Copy"));
}
