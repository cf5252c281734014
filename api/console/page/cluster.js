// The first page: the namespaces with their troubles, and the load of the cluster.

import { conflictsNotice } from "./conflicts.js";
import { createNamespace } from "./create.js";
import { cutOffNotice, deferredNotice } from "./deferred.js";
import { h } from "./dom.js";
import { loadCard } from "./load.js";
import { address, command, heading, mode, namespaceLink, remember, searchField, state } from "./parts.js";
import { ranked, table } from "./table.js";
import { NONE, count, counted, list, nodes, sentence, span } from "./words.js";

/** The rows of the table of namespaces. The filter finds the others. */
const ROWS = 200;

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

export function overviewPage({ filter = "" }) {
  const load = loadCard({});
  const view = ({ verdict: { troubles: affected }, problems, notes, namespaces, nodes: all, deferred, conflicts, centre, refused_at_sites }) => {
    const cutOff = all.map(({ row }) => cutOffNotice(row)).filter(Boolean);
    const worst = new Map(affected.toReversed().flatMap((group) => group.namespaces.map((name) => [name, group])));
    const rank = ({ name }) => (name === "_system" ? 3 : worst.has(name) ? +!worst.get(name).failing : 2);
    const found = namespaces.filter(({ name }) => name.includes(filter.trim().toLowerCase())).sort((a, b) => rank(a) - rank(b));
    const lines = (level, texts) => texts.slice(0, 50).map((text) => h("li", state(level, sentence(text))));
    return [
      heading(
        "Namespaces",
        searchField("Filter by name", filter, (text) => remember({ filter: (filter = text) }), "Filter namespaces by name"),
        h("button.primary", { onclick: () => createNamespace(all.length) }, "New namespace"),
      ),
      cutOff.slice(0, 10),
      Object.entries(deferred).map(([name, counts]) => deferredNotice(name, counts)).filter(Boolean).slice(0, 10),
      centre?.connected_to === null && h("p.notice.warning", "The site serves its copies, and takes eventual and deferred writes. Other requests for a strong copy are refused."),
      refused_at_sites > 0 && h("p.notice.warning", `${counted(refused_at_sites, "write")} of sites refused. `, h("a", { href: address("sites") }, "See the sites")),
      Object.entries(conflicts).slice(0, 10).map(([name, number]) => conflictsNotice(name, number)),
      affected.slice(0, 10).map(trouble),
      !filter && load.view(),
      h(
        "section.card",
        found.length > 0 && table("Namespaces", COLUMNS, found.map((line) => row(line, worst.get(line.name))), { most: ROWS }),
        found.length > ROWS && h("p.quiet", `Filter by name to find the other ${count(found.length - ROWS)}.`),
        found.length === 0 && h("p.quiet", filter ? "No namespace has such a name." : "You have no permission for any namespace."),
        namespaces.length === 1 && namespaces[0].name === "_system" && [h("p.quiet", "Create the first namespace"), command("duet ns create orders")],
      ),
      problems.length + notes.length > 0 &&
        h(
          "details.card",
          { open: affected.length === 0 || cutOff.length > 0 },
          h("summary", list([problems.length && counted(problems.length, "problem"), notes.length && counted(notes.length, "note")].filter(Boolean)), " of ", h("code", "duet status")),
          h("ul.lines", lines("bad", problems), lines("warning", notes)),
        ),
    ];
  };
  return { view, leave: load.leave };
}

const COLUMNS = [
  ["Name"],
  ["Mode"],
  ["State"],
  ["Replicas", "number wide"],
  ["Records", "number wide"],
  ["Requests/s", "number wide"],
  ["Writes/s", "number wide"],
  ["p99", "number wide"],
];

function row({ name, mode: word, phase, members, answering, keys, traffic }, group) {
  const calm = phase === "stable" ? state("good", "Serving") : state("warning", sentence(phase).slice(0, -1));
  return [
    name,
    [namespaceLink(name), name === "_system" && h("span.quiet.wide", " the catalog")],
    mode(word),
    group ? state(group.failing ? "bad" : "warning", group.trouble) : calm,
    ranked(answering, `${answering} of ${members}`),
    ranked(keys),
    ranked(traffic?.per_second),
    ranked(traffic?.written_per_second),
    ranked(traffic?.p99_us, traffic?.p99_us ? span(traffic.p99_us / 1000) : NONE),
  ];
}
