// The nodes of the cluster by zone, and the page of one node.

import { cutOffNotice } from "./deferred.js";
import { h } from "./dom.js";
import { loadCard } from "./load.js";
import { address, card, command, facts, heading, state } from "./parts.js";
import { count, counted, nodes, sentence, size, span } from "./words.js";

const MONTH_MS = 30 * 86_400_000;

export function nodesPage() {
  const view = ({ nodes: all }) => {
    const zones = [...Map.groupBy(all, ({ row }) => row.zone ?? "")].sort(([one], [other]) => !one - !other || one.localeCompare(other));
    return [heading("Nodes"), h("div.zones", zones.map(([name, own]) => zone(name, own, all)))];
  };
  return { view };
}

/** @param {{ id: string }} parameters */
export function nodePage({ id }) {
  const load = loadCard({ node: Number(id) });
  const view = ({ nodes: all }) => {
    const node = all.find(({ row }) => String(row.id) === id);
    if (!node) return [heading("Node"), h("p", "There is no such node.")];
    const top = h("div.heading.start", h("h1", { tabindex: -1 }, `Node ${id}`), node.row.zone && h("span.tag.plain", `zone ${node.row.zone}`));
    return [top, load.view(), h("div.columns", card("State", details(node, all)))];
  };
  return { view, leave: load.leave };
}

function zone(name, own, all) {
  const [title, up] = [name ? `Zone ${name}` : "No zone", own.filter(({ row }) => row.reachable).length];
  const summary = state(up === own.length ? "good" : up ? "warning" : "bad", `${up} of ${counted(own.length, "node")} up`);
  const link = ({ id }) => h("a", { href: address("node", { id }) }, `Node ${id}`);
  return h(
    "section",
    { key: name, class: `zone of-${Math.min(own.length, 3)}`, "aria-label": title },
    h("div.heading", h("h2", title), h("span.quiet", summary)),
    h("div.grid", own.map((node) => h("article.card", { key: node.row.id }, h("h3", link(node.row)), details(node, all)))),
  );
}

function details({ row, requests, replicas, leads, lag_entries, lag_ms, certificate_s }, all) {
  const name = `Node ${row.id}`;
  if (!row.reachable) {
    const help = [h("p.quiet", "See why duetd does not run there"), command("systemctl status duetd")];
    return [h("p", state("bad", `${name} is down`)), facts(["Address", row.address], ["Replicas", count(replicas)]), h("p", sentence(row.error)), help];
  }
  const left = certificate_s * 1000 - Date.now();
  const certificate = left <= 0 ? state("bad", "expired") : left < MONTH_MS ? state("warning", `${span(left)} left`) : `${span(left)} left`;
  const missing = all.map((other) => other.row.id).filter((id) => id !== row.id && !row.connected.includes(id));
  const lag = [lag_entries > 0 && `${count(lag_entries)} in the log`, lag_ms > 0 && span(lag_ms)].filter(Boolean).join(", ");
  return [
    h("p", row.disk_full ? state("bad", "Disk full") : state("good", `Up for ${span(row.uptime_ms)}`)),
    cutOffNotice(row),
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
  ];
}
