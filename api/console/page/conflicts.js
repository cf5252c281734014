// The conflicts of a namespace: the writes that have lost, and a way to put them back.

import { Live, duet, fetchList } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { conflictOf } from "./duet/encoding.js";
import { address, card, failure, waiting } from "./parts.js";
import { followPresent, presentAt, titled } from "./present.js";
import { NO_VERSION, excerpt, isSame } from "./values.js";
import { counted, moment } from "./words.js";

/** @import { Conflict } from "../../../client/javascript/src/index.js" */

const SHOWN = 50;
const CAUSES = {
  concurrent: "Two replicas have taken these writes, and neither had seen the other.",
  late: "One write comes from a replica that a switch had left out.",
  two_types: "Two replicas have given the key different types. Both values stay until the key is deleted.",
  restore: "A replica that was cut off has taken this write after a restore had replaced the namespace.",
};

/** @param {{ name: string }} parameters */
export function conflictsPage({ name }) {
  const list = new Live(3000, (known) => fetchList(name, "conflicts", {}, known));

  /**
   * @param {Conflict} conflict
   * @param {boolean} putsBack
   */
  function decide(conflict, putsBack) {
    const { key, loser } = conflict;
    const place = { key, type: loser.entry.type, name: loser.entry.name };
    const present = followPresent(name, place, putsBack);
    const body = () => [h("p", h("code", excerpt(key))), h("div.grid", side("Lost", loser), present.view())];
    const common = { isWide: true, body, closed: () => (present.stop(), list.refresh()) };
    if (!putsBack) {
      const run = async () => (await duet.namespace(name).dismiss(conflict), "Dismissed.");
      return ask({ ...common, title: "Give the lost write up?", action: "Dismiss it for good", danger: true, run });
    }

    // The write replaces only the value that the user has seen, also if it is repeated.
    let seen;
    const run = async (_, form) => {
      if (!form.isInDoubt) seen = present.seen();
      const unchanged = seen.value === null ? { ifAbsent: true } : seen.version === NO_VERSION ? {} : { ifVersion: seen.version };
      await duet.namespace(name).putBack(conflict, unchanged).catch((error) => {
        throw error.code === "compare_failed" ? new Error("the key has just changed again, so nothing was written") : error;
      });
      return "The write is back.";
    };
    const hasHappened = async () => isSame((await presentAt(name, place)).value, loser.deleted ? null : loser.entry.value);
    ask({ ...common, title: "Put the lost write back?", action: "Put it back", isReady: present.isReady, run, hasHappened });
  }

  /** @param {Conflict} conflict */
  const item = (conflict) => {
    const { id, key, cause, loser, winner } = conflict;
    const [lost, won] = cause === "two_types" ? ["Earlier", "Later"] : ["Lost", "Won"];
    return h(
      "article.card.conflict",
      { key: id },
      h("h2", h("code", excerpt(key))),
      h("p.quiet", CAUSES[cause]),
      h("div.grid", side(lost, loser), cause !== "restore" && side(won, winner)),
      h(
        "div.heading.start",
        cause !== "two_types" && !loser.entry.type && !loser.truncated && h("button", { onclick: () => decide(conflict, true) }, "Put the lost write back"),
        h("button", { onclick: () => decide(conflict, false) }, "Dismiss"),
      ),
    );
  };

  const view = () => {
    if (!list.value) return waiting(list);
    const { conflicts, full } = list.value;
    if (conflicts.length === 0 && list.error) return waiting(list);
    if (conflicts.length === 0) return card("Conflicts", h("p", "No conflicts are listed."), h("p.quiet", "If two replicas write a key at the same time, the write that loses appears here."));
    const rest = conflicts.length > SHOWN ? `; the latest ${SHOWN} are shown` : "";
    const dropped = full && h("p.notice.warning", "The list is full, so older conflicts may have been dropped.");
    return [failure(list.error), dropped, h("p", `${counted(conflicts.length, "conflict")}${rest}.`), conflicts.slice(-SHOWN).reverse().map(conflictOf).map(item)];
  };
  return { view, leave: () => list.stop() };
}

/**
 * @param {string} fate
 * @param {Conflict["loser"]} write
 */
function side(fate, { entry, deleted, truncated, node }) {
  const about = [entry.type, entry.name && excerpt(entry.name), deleted && "a delete", truncated && "only its beginning", `node ${node}`, moment(entry.writtenMs)];
  return titled(fate, deleted ? null : entry.value, about.filter(Boolean).join(", "));
}

/** Returns a notice with a link to the conflicts of a namespace. */
export function conflictsNotice(name, number) {
  const link = h("a", { href: address("conflicts", { name }) }, `See the conflicts of ${name}`);
  return h("p.notice.warning", { key: `conflicts ${name}` }, `${counted(number, "write")} lost in a conflict. `, link);
}
