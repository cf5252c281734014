// The deferred writes of a namespace: those that wait for a quorum, and those that were refused.

import { Live, duet, fetchList } from "./api.js";
import { h, redraw, say } from "./dom.js";
import { data } from "./duet/encoding.js";
import { address, card, command, failure, state, waiting } from "./parts.js";
import { excerpt } from "./values.js";
import { count, counted, moment, nodes, sentence } from "./words.js";

const SHOWN = 50;
/** The steps that the page shows of one write. */
const STEPS = 10;

/** @param {{ name: string }} parameters */
export function deferredPage({ name }) {
  const fetchWrites = (refused) => fetchList(name, "deferred", { refused, limit: SHOWN });
  const list = new Live(3000, async () => {
    const [all, refused, setting] = await Promise.all([fetchWrites(false), fetchWrites(true), fetchList(name, "deferring", {}).catch(() => null)]);
    // Many refused writes can come before the first one that waits.
    return { queued: all.writes.filter((write) => write.state === "waiting"), refused: refused.writes, silent: all.silent, isOff: setting?.enabled === false };
  });
  /** @type {{ ticket?: string, error?: { message: string }, asks?: string }} */
  let chosen = {};

  /** @type {(ticket: string, action: "runAgain" | "dismissDeferred") => () => Promise<void>} */
  const act = (ticket, action) => async () => {
    chosen = {};
    try {
      await duet.namespace(name)[action](ticket);
      say(action === "runAgain" ? "The write has run." : "Dismissed.");
      list.refresh();
    } catch (error) {
      const failed = { message: "its condition does not hold, so nothing was written" };
      chosen = { ticket, error: error.code === "compare_failed" ? failed : error };
    }
    redraw();
  };

  /** Returns a button that acts at the second press. */
  const button = (ticket, action, text, confirmation) => {
    const asks = chosen.ticket === ticket && chosen.asks === action;
    const ask = () => ((chosen = { ticket, asks: action }), redraw());
    return h("button", { onclick: asks ? act(ticket, action) : ask }, asks ? confirmation : text);
  };

  const item = ({ ticket, node, user, deferred_ms, detail, if: conditions, then: steps, else: otherwise = [], else_ran, failed }) => {
    const lines = [...conditions.map((condition) => `if ${describe(condition)}`), ...steps.map(describe), ...otherwise.map((step) => `else ${describe(step)}`)];
    return h(
      "article.card.conflict",
      { key: ticket },
      h("h2", `Ticket ${ticket}`),
      h("p", detail ? state("bad", `Refused: ${detail}.`) : state("warning", "Waits for a quorum.")),
      failed && h("p", "It has failed at ", h("code", describe(failed)), else_ran ? ". The steps after else have run." : "."),
      h("p.quiet", [user, `node ${node}`, moment(deferred_ms)].filter(Boolean).join(", ")),
      h("ul.lines", lines.slice(0, STEPS).map((line) => h("li", h("code", line))), lines.length > STEPS && h("li", `and ${count(lines.length - STEPS)} more`)),
      chosen.ticket === ticket && failure(chosen.error),
      detail &&
        h("div.heading.start", button(ticket, "runAgain", "Run again", "Run it on the present values"), button(ticket, "dismissDeferred", "Dismiss", "Dismiss it for good")),
    );
  };

  const view = (_, { deferred }) => {
    if (!list.value) return waiting(list);
    const { queued, refused, silent, isOff } = list.value;
    const shown = [...refused, ...queued];
    const counts = deferred[name] ?? { waiting: 0, refused: 0 };
    const isPart = counts.waiting + counts.refused > shown.length && Math.max(refused.length, queued.length) > 0;
    return [
      failure(list.error),
      silent.length > 0 && h("p.notice.warning", `No answer from ${nodes(silent)}. The writes that wait there are missing from this list.`),
      shown.length > 0 && h("p", summary({ waiting: Math.max(counts.waiting, queued.length), refused: Math.max(counts.refused, refused.length) }), isPart && " The first ones are shown."),
      shown.map(item),
      shown.length === 0 &&
        card(
          "Deferred writes",
          h("p", "No write waits, and none is refused."),
          h("p.quiet", "A node without a quorum can store a write of a strong namespace, and run it when its link returns."),
          isOff && [h("p.quiet", "Allow it for this namespace"), command(`duet ns set-deferred ${name} on`)],
        ),
    ];
  };
  return { view, leave: () => list.stop() };
}

/** Returns a step or a condition as one line, such as "add tea, amount -2". */
function describe(step) {
  const [[name, { key = "", ...fields }]] = Object.entries(step);
  const shown = (value) => (typeof value === "number" || typeof value === "boolean" ? String(value) : excerpt(data(value)));
  return [`${name} ${shown(key)}`, ...Object.entries(fields).map(([field, value]) => `${field} ${shown(value)}`)].join(", ");
}

function summary({ waiting, refused }) {
  const parts = [waiting > 0 && `${counted(waiting, "write")} ${waiting === 1 ? "waits" : "wait"}`, refused > 0 && `${counted(refused, "write")} ${refused === 1 ? "was" : "were"} refused`];
  return sentence(parts.filter(Boolean).join(", and "));
}

/** Returns a notice with a link if a namespace has deferred writes. */
export function deferredNotice(name, counts) {
  if (!counts || counts.waiting + counts.refused === 0) return null;
  const link = h("a", { href: address("deferred", { name }) }, `See the deferred writes of ${name}`);
  return h("p.notice.warning", { key: `deferred ${name}` }, summary(counts), " ", link);
}

/** Returns a notice if a node is cut off: since when, and what works there. */
export function cutOffNotice({ id, cut_off_since_ms }) {
  if (!cut_off_since_ms) return null;
  const works = "It serves its eventual namespaces. Its strong namespaces serve local reads, and accept deferred writes if they allow them.";
  return h("p.notice.warning", { key: `cut off ${id}` }, h("strong", `Node ${id} is cut off since ${moment(cut_off_since_ms)}.`), ` ${works}`);
}
