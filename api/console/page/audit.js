// The audit log, the newest entry first. The page does not poll: a search reads many entries, and a refusal would add one.

import { call } from "./api.js";
import { h, redraw } from "./dom.js";
import { failure, heading, remember, searchField, state } from "./parts.js";
import { table } from "./table.js";
import { NONE, count, moment } from "./words.js";

/** The pause in typing after which the list follows, in milliseconds. */
const TYPING = 250;
const COLUMNS = [["Time"], ["User"], ["Namespace"], ["Action"], ["Outcome"]];
const DENIED = { message: "only the role admin may read the audit log. Run duet web with an administrator's certificate" };

function cells({ number, event: { time_ms, user, address, namespace, action, outcome, detail, count: times } }) {
  const lines = (first, second) => [h("bdi", first), second && h("small.quiet", h("bdi", second))];
  const what = lines(times ? `${action}, ${count(times)} times` : action, detail);
  return [number, lines(moment(time_ms), `entry ${count(number)}`), lines(user ?? NONE, address), namespace ? h("bdi", namespace) : null, what, state(outcome === "ok" ? "good" : "bad", outcome)];
}

export function auditPage({ words = "", only_refused, with_nodes }) {
  const filter = { words, only_refused: Boolean(only_refused), with_nodes: Boolean(with_nodes) };
  let [found, error, round, timer] = [null, null, 0, null];

  /** Fetches the newest entries, or those that follow `earlier`. */
  async function load(earlier) {
    const [own, asked] = [++round, earlier?.asked ?? { ...filter }];
    try {
      const { entries, next } = await call("audit", { ...asked, before: earlier?.next });
      if (own === round) [found, error] = [{ entries: [...(earlier?.entries ?? []), ...entries], next, asked }, null];
    } catch (failed) {
      if (own === round) error = ["unauthorized", "permission_denied"].includes(failed.code) ? DENIED : failed;
    }
    redraw();
  }

  function narrow(change, delay) {
    remember(Object.assign(filter, change));
    clearTimeout(timer);
    timer = setTimeout(() => load(), delay);
  }

  const option = (name, text) => h("label.option", h("input", { type: "checkbox", checked: filter[name], onchange: () => narrow({ [name]: !filter[name] }, 0) }), text);
  const view = () => [
    heading("Audit log", h("button", { onclick: () => load() }, "Refresh")),
    failure(error) || (!found && h("p.quiet", "Loading…")),
    found &&
      h(
        "section.card.audit.stacked",
        h("div.filters", searchField("Filter by user, action, …", filter.words, (words) => narrow({ words }, TYPING)), option("only_refused", "Only refusals"), option("with_nodes", "Steps of nodes")),
        error ? null : found.entries.length ? table("Audit log", COLUMNS, found.entries.map(cells), { sortable: false }) : h("p.quiet", found.next ? "No recent entry matches." : "No entry matches."),
        found.next && h("button", { onclick: () => load(found) }, "Show older entries"),
      ),
  ];
  load();
  return { view, leave: () => clearTimeout(timer) };
}
