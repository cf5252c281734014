// The pages of the whole cluster: its namespaces with their troubles, and its nodes.

import { h, redraw } from "./dom.js";
import { address, card, command, facts, mode, namespaceLink, state, table } from "./parts.js";
import { NONE, count, counted, list, nodes, sentence, size, span } from "./words.js";

/** The rows of the table of namespaces. The filter finds the others. */
const ROWS = 200;
const MONTH_MS = 30 * 86_400_000;

/** Explains a trouble: who has it, its cause, and the commands that help. */
export function trouble({ failing, trouble, effect, cause, nodes: ids, namespaces, help }) {
  const names = namespaces.slice(0, 8).map((name) => h("li", { key: name }, namespaceLink(name)));
  return h(
    "section",
    { key: trouble + ids + namespaces[0], class: `card trouble ${failing ? "bad" : "warning"}` },
    h(
      "div",
      h("h2", state(failing ? "bad" : "warning", trouble)),
      h("ul.names", names, namespaces.length > 8 && h("li", `and ${count(namespaces.length - 8)} more`)),
      h("p", effect, " ", cause, " ", ids.length > 0 && h("a", { href: address("nodes") }, `See ${nodes(ids)}`)),
    ),
    h("div.help", help.map(([purpose, text]) => [h("p.quiet", purpose), command(text)])),
  );
}

export function overviewPage() {
  let filter = "";
  const oninput = ({ target }) => {
    filter = target.value;
    redraw();
  };
  const view = ({ affected, problems, notes, namespaces }) => {
    const worst = new Map(affected.toReversed().flatMap((group) => group.namespaces.map((name) => [name, group])));
    const rank = ({ name }) => (name === "_system" ? 3 : worst.has(name) ? +!worst.get(name).failing : 2);
    const found = namespaces.filter(({ name }) => name.includes(filter.trim().toLowerCase())).sort((a, b) => rank(a) - rank(b));
    const lines = (level, texts) => texts.slice(0, 50).map((text) => h("li", state(level, sentence(text))));
    return [
      h(
        "div.heading",
        h("h1", { tabindex: -1 }, "Namespaces"),
        h("input", { type: "search", value: filter, oninput, placeholder: "Filter by name", "aria-label": "Filter namespaces by name" }),
      ),
      affected.slice(0, 10).map(trouble),
      h(
        "section.card",
        found.length > 0 && table("Namespaces", COLUMNS, found.slice(0, ROWS).map((line) => row(line, worst.get(line.name)))),
        found.length > ROWS && h("p.quiet", `Filter by name to find the other ${count(found.length - ROWS)}.`),
        found.length === 0 && h("p.quiet", filter ? "No namespace has such a name." : "You have no right to any namespace."),
        namespaces.length === 1 && namespaces[0].name === "_system" && [h("p.quiet", "Create the first namespace"), command("duet ns create orders")],
      ),
      problems.length + notes.length > 0 &&
        h(
          "details.card",
          { open: affected.length === 0 },
          h("summary", list([problems.length && counted(problems.length, "problem"), notes.length && counted(notes.length, "note")].filter(Boolean)), " of ", h("code", "duet status")),
          h("ul.lines", lines("bad", problems), lines("warning", notes)),
        ),
    ];
  };
  return { view };
}

const COLUMNS = [
  ["Name"],
  ["Mode"],
  ["State"],
  ["Copies", "number wide"],
  ["Keys", "number wide"],
  ["Requests/s", "number wide"],
  ["Writes/s", "number wide"],
  ["p99", "number wide"],
];

function row({ name, mode: word, phase, members, copies, keys, traffic }, group) {
  const calm = phase === "stable" ? state("good", "Serving") : state("warning", sentence(phase).slice(0, -1));
  return [
    name,
    [namespaceLink(name), name === "_system" && h("span.quiet.wide", " the catalog")],
    mode(word),
    group ? state(group.failing ? "bad" : "warning", group.trouble) : calm,
    `${copies} of ${members}`,
    count(keys),
    count(traffic?.per_second),
    count(traffic?.written_per_second),
    traffic?.p99_us ? span(traffic.p99_us / 1000) : NONE,
  ];
}

export function nodesPage() {
  const view = ({ nodes: all }) => [h("div.heading", h("h1", { tabindex: -1 }, "Nodes")), h("div.grid", all.map((one) => node(one, all)))];
  return { view };
}

function node({ row, requests, replicas, leads, lag_entries, lag_ms, certificate_s }, all) {
  const name = `Node ${row.id}`;
  if (!row.reachable) {
    const help = [h("p.quiet", "See why duetd does not run there"), command("systemctl status duetd")];
    return card(name, h("p", state("bad", `${name} is down`)), facts(["Address", row.address], ["Replicas", count(replicas)]), h("p", sentence(row.error)), help);
  }
  const left = certificate_s * 1000 - Date.now();
  const certificate = left <= 0 ? state("bad", "expired") : left < MONTH_MS ? state("warning", `${span(left)} left`) : `${span(left)} left`;
  const missing = all.map((other) => other.row.id).filter((id) => id !== row.id && !row.connected.includes(id));
  const lag = [lag_entries > 0 && `${count(lag_entries)} in the log`, lag_ms > 0 && span(lag_ms)].filter(Boolean).join(", ");
  return card(
    name,
    h("p", row.disk_full ? state("bad", "Disk full") : state("good", `Up for ${span(row.uptime_ms)}`)),
    facts(
      ["Address", row.address],
      ["Requests/s", count(requests)],
      ["Replicas", `${count(replicas)}, leads ${count(leads)}`],
      ["Lag", lag || "none"],
      ["Free disk", size(row.disk_free)],
      ["Certificate", certificate],
      ["Links", missing.length ? state("warning", `none to ${nodes(missing)}`) : "to all nodes"],
      ["Version", row.version],
    ),
  );
}
