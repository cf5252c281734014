// The conflicts of a namespace: the writes that have lost, and a way to put them back.

import { Live, duet, fetchList } from "./api.js";
import { h, redraw, say } from "./dom.js";
import { conflictOf } from "./duet/encoding.js";
import { card, failure, waiting } from "./parts.js";
import { excerpt } from "./values.js";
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
  /** @type {{ id?: string, error?: { message: string }, asks?: boolean }} */
  let chosen = {};

  /** @type {(conflict: Conflict, action: "putBack" | "dismiss") => () => Promise<void>} */
  const act = (conflict, action) => async () => {
    try {
      await duet.namespace(name)[action](conflict);
      say(action === "putBack" ? "The write is back." : "Dismissed.");
      list.refresh();
    } catch (error) {
      const changed = { message: "the key has changed since, so nothing was written" };
      chosen = { id: conflict.id, error: error.code === "compare_failed" ? changed : error };
    }
    redraw();
  };

  /** @param {Conflict} conflict */
  const item = (conflict) => {
    const { id, key, cause, loser, winner } = conflict;
    const [lost, won] = cause === "two_types" ? ["Kept", "Kept"] : ["Lost", "Won"];
    const asks = chosen.id === id && chosen.asks;
    const ask = () => ((chosen = { id, asks: true }), redraw());
    return h(
      "article.card.conflict",
      { key: id },
      h("h2", h("code", excerpt(key))),
      h("p.quiet", CAUSES[cause]),
      h("div.grid", side(lost, loser), cause !== "restore" && side(won, winner)),
      chosen.id === id && failure(chosen.error),
      h(
        "div.heading.start",
        cause !== "two_types" && !loser.entry.type && !loser.truncated && h("button", { onclick: act(conflict, "putBack") }, "Put the lost write back"),
        h("button", { onclick: asks ? act(conflict, "dismiss") : ask }, asks ? "Dismiss it for good" : "Dismiss"),
      ),
    );
  };

  const view = () => {
    if (!list.value) return waiting(list);
    const { conflicts, full } = list.value;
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
  const content = [entry.name ?? "", entry.value].map(excerpt).filter(Boolean).join(" = ") + (truncated ? "…" : "");
  const about = [entry.type, `node ${node}`, moment(entry.writtenMs)].filter(Boolean).join(", ");
  return h("div", h("p", h("strong", fate), h("span.quiet", ` ${about}`)), h("p", deleted ? "A delete" : h("code", content)));
}
