// The sites of a centre. At a site: its link and its copies.
// @ts-check

import { Live, call } from "./api.js";
import { h } from "./dom.js";
import { card, command, facts, failure, heading, mode, namespaceLink, remember, searchField, state, waiting } from "./parts.js";
import { ranked, table } from "./table.js";
import { NONE, count, counted, nodes, sentence, span } from "./words.js";

/**
 * @typedef {object} Site
 * @property {string} name
 * @property {keyof typeof STATES} state
 * @property {number | null} last_contact_ms
 * @property {string | null} version
 * @property {number | null} waiting
 * @property {number | null} refused
 */
/** @typedef {{ now_ms: number, sites: Site[], unreachable: number[] }} Fleet */
/** @typedef {{ namespace: string, mode: string | null, age_ms: number | null }} Copy */
/** @typedef {{ site: string, connected_to: string | null, error: string | null, copies: Copy[] }} Centre */

const STATES = {
  connected: ["good", "Connected"],
  invited: ["warning", "Invited"],
  silent: ["warning", "Silent"],
  cloned: ["bad", "Runs twice"],
};
const SITE_COLUMNS = [["Site"], ["State"], ["Last contact", "number wide"], ["Waiting", "number"], ["Refused", "number"], ["Version", "wide"]];
const COPY_COLUMNS = [["Namespace"], ["Mode at the centre"], ["Confirmed", "number"]];

/** @param {{ filter?: string }} parameters */
export function sitesPage({ filter = "" }) {
  const live = new Live(3000, () => call("sites", {}));

  /** @param {{ centre: Centre | null }} cluster */
  function view({ centre }) {
    if (centre) return [heading("Sites"), link(centre)];
    const fleet = /** @type {Fleet | null} */ (live.value);
    if (!fleet) return [heading("Sites"), waiting(live)];
    const search = searchField("Filter by name", filter, (/** @type {string} */ typed) => remember({ filter: (filter = typed) }));
    return [heading("Sites", fleet.sites.length > 0 && search), failure(live.error), list(fleet, filter.trim().toLowerCase())];
  }
  return { view, leave: () => live.stop() };
}

/**
 * @param {Fleet} fleet
 * @param {string} filter
 */
function list({ now_ms, sites, unreachable }, filter) {
  if (!sites.length) {
    const what = "A site is one machine that holds a part of the data, and keeps working without its link. To invite one:";
    return card("No sites yet", h("p", what), command("duet site invite shop-1 --grant stock"));
  }

  /** @param {Site} site */
  const row = (site) => {
    const silence = site.last_contact_ms === null ? null : Math.max(0, now_ms - site.last_contact_ms);
    const [level, word] = STATES[site.state];
    const backlog = site.state === "silent" ? ranked(null, "unknown") : ranked(site.waiting);
    const contact = ranked(silence, silence === null ? "never" : `${span(silence)} ago`);
    return [site.name, site.name, state(level, word), contact, backlog, ranked(site.refused), site.version ?? NONE];
  };
  const shown = sites.filter(({ name }) => name.toLowerCase().includes(filter));
  const connected = sites.filter((site) => site.state === "connected").length;
  return card(
    `${count(connected)} of ${counted(sites.length, "site")} connected`,
    unreachable.length > 0 && h("p.notice.warning", `The contacts of ${nodes(unreachable)} are missing, because there is no answer from there.`),
    shown.length ? table("Sites", SITE_COLUMNS, shown.map(row)) : h("p.quiet", "No site matches."),
  );
}

/** @param {Centre} centre */
function link({ site, connected_to, error, copies }) {
  /** @param {Copy} copy */
  const row = ({ namespace, mode: word, age_ms }) => [
    namespace,
    namespaceLink(namespace),
    word ? mode(word) : "arriving",
    ranked(age_ms, age_ms === null ? NONE : `${span(age_ms)} ago`),
  ];
  return card(
    `This is the site ${site}`,
    facts(["Centre", connected_to ? state("good", `Connected to ${connected_to}`) : state("warning", "No link")], ["Reason", error && sentence(error)]),
    copies.length ? table("Copies", COPY_COLUMNS, copies.map(row)) : h("p.quiet", "The centre has granted it no namespace that exists."),
  );
}
