// The frame of the pages of one namespace, and its overview.

import { Live, call } from "./api.js";
import { trouble } from "./cluster.js";
import { conflictsNotice } from "./conflicts.js";
import { isJustCreated } from "./create.js";
import { deferredNotice } from "./deferred.js";
import { h } from "./dom.js";
import { loadCard } from "./load.js";
import { address, card, facts, failure, mode, state } from "./parts.js";
import { quotasCard } from "./quotas.js";
import { ranked, table } from "./table.js";
import { NONE, count, counted, moment, nodes, size, span } from "./words.js";

const TABS = [["namespace", "Overview"], ["keys", "Keys"], ["conflicts", "Conflicts"], ["deferred", "Deferred"], ["switch", "Switch mode"]];

/** Puts the name and the tabs of a namespace above a page. Its `view` gets the namespace, and then the whole state. */
export const withNamespace = (make) => (parameters, latest, open) => {
  const { name } = parameters;
  const page = make(parameters, latest);
  const details = new Live(1000, () => call("details", { namespace: name }));
  const tab = ([kind, text]) => h("a", { href: address(kind, { name }), "aria-current": kind === open && "page" }, text);
  const view = (cluster) => {
    const line = cluster.namespaces.find((line) => line.name === name);
    const isCopy = Boolean(cluster.centre?.copies.some(({ namespace }) => namespace === name));
    const heading = h("div.heading.start", h("h1", { tabindex: -1 }, name), line && mode(line.mode));
    if (!line && isJustCreated(name)) return [heading, h("p.quiet", "Loading…")];
    if (!line) return [heading, h("p", "There is no such namespace, or you have no permission for it.")];
    return [
      heading,
      name !== "_system" && h("nav.tabs", { "aria-label": "Namespace" }, TABS.filter(([kind]) => kind !== "switch" || !isCopy).map(tab)),
      cluster.namespace?.row.name === name ? page.view({ ...about(cluster.namespace), isCopy }, cluster) : h("p.quiet", "Loading…"),
    ];
  };
  // At a site, the row describes the copy, which is strong in either mode.
  const about = ({ row, mode, traffic }) => ({ row: { ...row, mode }, traffic, details: details.value ?? {}, detailsError: details.error });
  return { ...page, view, leave: () => (details.stop(), page.leave?.()) };
};

export function namespacePage({ name }) {
  const load = loadCard({ namespace: name });
  const view = ({ row, traffic, details, detailsError }, { verdict, deferred, conflicts }) => {
    const keys = Math.max(0, ...row.members.map(({ replica }) => replica?.keys ?? 0));
    const figure = (label, value) => h("div", h("dt", label), h("dd", value));
    return [
      failure(detailsError),
      verdict.troubles.filter((group) => group.namespaces.includes(row.name)).map(trouble),
      deferredNotice(name, deferred[name]),
      Object.hasOwn(conflicts, name) && conflictsNotice(name, conflicts[name]),
      row.phase === "switching" && h("p.notice.warning", "A switch is under way. ", h("a", { href: address("switch", { name }) }, "Follow it")),
      h(
        "dl.card.figures",
        figure("Records", count(keys)),
        figure("Size", size(details.used?.bytes)),
        figure("Requests/s", count(traffic?.per_second)),
        figure("Writes/s", count(traffic?.written_per_second)),
        figure("p99", traffic?.p99_us ? span(traffic.p99_us / 1000) : NONE),
        figure("Watches", count(details.watches)),
      ),
      h("p.quiet", "Each plain key, counter, member of a set and field of a map is one record."),
      load.view(),
      card("Replicas", members(row)),
      h("div.grid", settings(row, details), quotasCard(name, details)),
      details.switches && switches(details.switches),
    ];
  };
  return { view, leave: load.leave };
}

function members({ mode, members }) {
  const lag = ({ lag, eventual }) => (eventual ? eventual.lag_ms && span(eventual.lag_ms) : lag && `${count(lag)} in the log`) || "none";
  const cells = ({ node, reachable, replica, disagrees }) => {
    const wrong = disagrees ?? (!reachable ? "does not answer" : replica ? null : "has no replica");
    const role = wrong ? state("bad", wrong) : state(replica.role === "failed" ? "bad" : "good", replica.role === "member" ? "replica" : replica.role);
    const position = replica && (mode === "strong" ? replica.applied : replica.tombstones);
    const behind = ranked(replica?.eventual?.lag_ms ?? replica?.lag, replica ? lag(replica) : NONE);
    const link = h("a", { href: address("node", { id: node }) }, `Node ${node}`);
    return [node, link, role, behind, ranked(replica?.keys), ranked(position), h("code", replica?.digest.slice(0, 8) ?? NONE)];
  };
  const last = mode === "strong" ? "Applied" : "Tombstones";
  return table("Replicas", [["Node"], ["Role"], ["Lag", "number"], ["Records", "number wide"], [last, "number wide"], ["Digest", "number wide"]], members.map(cells));
}

function settings(row, { history, terms }) {
  const kept = history?.kept;
  return card(
    "Settings",
    facts(
      ["Guarantee", row.mode === "strong" ? "linearizable; needs a majority" : "takes writes in a partition"],
      ["Epoch", row.epoch],
      ["Copies of a write", row.mode === "eventual" ? `at least ${row.copies}` : "a majority"],
      ["History", history && (kept && row.mode === "strong" ? (kept.Millis ? span(kept.Millis) : counted(kept.Revisions, "revision")) : "none")],
      ["Recorded requests", terms?.recording.requests],
    ),
  );
}

/** Lists the earlier switches, the latest first. */
export function switches({ history, owed }) {
  if (history.length === 0) return null;
  const cells = ({ asked_ms, to, took_ms, stopped_ms, aborted, left_out, forgotten }, at) => {
    const notes = [aborted && "aborted", left_out.length && `without ${nodes(left_out)}`, forgotten.length && `${nodes(forgotten)} given up`];
    return [at, ranked(asked_ms, moment(asked_ms)), mode(to), ranked(took_ms, span(took_ms)), ranked(stopped_ms, span(stopped_ms)), notes.filter(Boolean).join(", ") || "complete"];
  };
  const columns = [["Asked for"], ["To"], ["Took", "number wide"], ["Writes waited", "number wide"], ["Result"]];
  return card(
    "Earlier switches",
    owed.length > 0 && h("p.notice.warning", `Late writes may still come from ${nodes(owed.map(({ node }) => node))}.`),
    table("Earlier switches", columns, history.map(cells).reverse()),
  );
}
