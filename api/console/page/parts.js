// Parts that several pages have.

import { NO_SERVER } from "./api.js";
import { h, redraw, say } from "./dom.js";
import { sentence } from "./words.js";

/** Returns the address of a page. */
export function address(page, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return `#/${page}${query && "?"}${query}`;
}

/** Keeps the filters of the page in its address, so that Back and a reload find them. */
export function remember(filters) {
  const [page, query] = location.hash.slice(2).split("?");
  history.replaceState(null, "", address(page, { ...Object.fromEntries(new URLSearchParams(query)), ...filters }));
}

export const copyNotice = () => h("p.notice.warning", "There is no majority or no link, so this comes from one copy, and may be old.");

export const namespaceLink = (name, text = name) => h("a", { href: address("namespace", { name }) }, text);

export const mode = (word) => h(`span.tag.${word}`, word);

/** `level` is "good", "warning" or "bad". Each has a shape of its own. */
export const state = (level, text) => h(`span.state.${level}`, text);

export const card = (heading, ...content) => h("section.card", { key: heading, "aria-label": heading }, h("h2", heading), content);

/** Returns the message of an error. The cluster's own text for a missing role speaks of a certificate, which a browser need not have. */
function reason({ code, message }) {
  if (code === "unauthorized") return "only the role admin may do this. Run duet web with an administrator's certificate";
  if (code === "unreachable") return NO_SERVER.message;
  // The user has not written the JSON of the request.
  return message.replace(/^the body is not the expected JSON: (.*) at line \d+ column \d+$/s, "$1");
}

export const failure = (error) => error && h("p.notice.bad", { role: "alert" }, sentence(reason(error)));

export const waiting = (live) => failure(live.error) || h("p.quiet", "Loading…");

/** A list of terms and their values. Pairs without a value are left out. */
export function facts(...pairs) {
  const known = pairs.filter(([, value]) => value != null && value !== false);
  return h("dl.facts", known.map(([term, value]) => h("div", { key: term }, h("dt", term), h("dd", value))));
}

/** The title of a page, with its controls. */
export const heading = (title, ...controls) => h("div.heading.top", h("h1", { tabindex: -1 }, title), h("div.row", controls));

/** A button in a row of a table. The `label` also names the row. */
export const action = (text, label, onclick) => h("button.small", { key: text, onclick, "aria-label": label }, text);

export function searchField(placeholder, value, typed, label = placeholder) {
  return h("input", { type: "search", value, placeholder, "aria-label": label, oninput: ({ target }) => (typed(target.value), redraw()) });
}

export function command(text) {
  const copy = async ({ currentTarget: button }) => {
    getSelection().selectAllChildren(button.previousSibling);
    await navigator.clipboard.writeText(text);
    say("Copied.");
  };
  return h("div.command", h("code", text), h("button.small", { onclick: copy, "aria-label": `Copy ${text}` }, "Copy"));
}
