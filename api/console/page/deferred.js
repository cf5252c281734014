// The deferred writes of a namespace: those that wait for a quorum, and those that were refused.

import { Live, duet, fetchList } from "./api.js";
import { ask } from "./dialog.js";
import { h } from "./dom.js";
import { data } from "./duet/encoding.js";
import { address, card, command, failure, state, waiting } from "./parts.js";
import { asShown, followPresent, titled } from "./present.js";
import { excerpt } from "./values.js";
import { count, counted, moment, nodes, sentence } from "./words.js";

const SHOWN = 50;
/** The steps that the page shows of one write. */
const STEPS = 10;
/** From this id on, a ticket is that of a site, whose name is part of the user. */
const FIRST_SITE = 2 ** 31;

/** @param {{ name: string }} parameters */
export function deferredPage({ name }) {
  const fetchWrites = (refused) => fetchList(name, "deferred", { refused, limit: SHOWN });
  const list = new Live(3000, async () => {
    const [all, refused, setting] = await Promise.all([fetchWrites(false), fetchWrites(true), fetchList(name, "deferring", {}).catch(() => null)]);
    // Many refused writes can come before the first one that waits.
    return { queued: all.writes.filter((write) => write.state === "waiting"), refused: refused.writes, silent: all.silent, isOff: setting?.enabled === false };
  });

  /** Asks for a decision, with each step beside the present value. */
  function decide({ ticket, if: own, then: steps, else: otherwise = [], else_ran }, runsAgain) {
    const compared = steps.slice(0, STEPS).map((step) => [step, followPresent(name, placeOf(step), runsAgain && !("add" in step))]);
    const pair = ([step, present]) => [h("p", h("code", describe(step))), h("div.grid", written(step), present.view())];
    const listed = (title, items) => items.length > 0 && [h("p", title), h("ul.lines", items.slice(0, STEPS).map((one) => h("li", h("code", describe(one)))))];
    const body = () => [
      listed("It runs only if:", own),
      compared.map(pair),
      steps.length > STEPS && h("p.quiet", `It has ${counted(steps.length - STEPS, "further step")}.`),
      else_ran && listed("These steps have run instead, and stay:", otherwise),
    ];
    const closed = () => (compared.forEach(([, present]) => present.stop()), list.refresh());
    const hasHappened = async () => (await duet.namespace(name).deferredWrite(ticket)) === null;
    const runAgain = async (_, form) => {
      const conditions = compared.flatMap(([step, present]) => ("add" in step ? [] : asShown(placeOf(step), present.seen())));
      await duet.namespace(name).runAgain(ticket, { conditions }).catch((error) => {
        if (error.code !== "compare_failed") throw error;
        if (form.isInDoubt) throw new Error("a value has changed, perhaps by the first attempt; look at it again");
        throw new Error(`${own.length > 0 ? "its condition does not hold, or " : ""}a value has just changed, so nothing was written; look at it again`);
      });
      return "The write has run.";
    };
    const dismiss = async () => (await duet.namespace(name).dismissDeferred(ticket), "Dismissed.");
    const question = runsAgain
      ? { title: `Run ${ticket} again?`, action: "Run it on the present values", run: runAgain, isReady: () => compared.every(([, present]) => present.isReady() || (!present.seen() && present.hasFailed())) }
      : { title: `Give ${ticket} up?`, action: "Dismiss it for good", danger: true, run: dismiss };
    ask({ ...question, isWide: true, body, closed, hasHappened });
  }

  const item = (write) => {
    const { ticket, node, user, deferred_ms, detail, if: conditions, then: steps, else: otherwise = [], else_ran, failed } = write;
    const lines = [...conditions.map((condition) => `if ${describe(condition)}`), ...steps.map(describe), ...otherwise.map((step) => `else ${describe(step)}`)];
    return h(
      "article.card.conflict",
      { key: ticket },
      h("h2", `Ticket ${ticket}`),
      h("p", detail ? state("bad", `Refused: ${detail}.`) : state("warning", "Waits for a quorum.")),
      failed && h("p", "It has failed at ", h("code", describe(failed)), else_ran ? ". The steps after else have run." : "."),
      h("p.quiet", [user, node < FIRST_SITE && `node ${node}`, moment(deferred_ms)].filter(Boolean).join(", ")),
      h("ul.lines", lines.slice(0, STEPS).map((line) => h("li", h("code", line))), lines.length > STEPS && h("li", `and ${count(lines.length - STEPS)} more`)),
      detail && h("div.heading.start", h("button", { onclick: () => decide(write, true) }, "Run again"), h("button", { onclick: () => decide(write, false) }, "Dismiss")),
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
        !list.error &&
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

/** Returns the key or the element that a step changes. */
function placeOf(step) {
  const [[name, { key, field, member }]] = Object.entries(step);
  const type = field !== undefined ? "map" : member !== undefined ? "set" : ["add", "set_counter"].includes(name) ? "counter" : undefined;
  return { key: data(key), type, name: data(field ?? member ?? "") };
}

/** Shows the value that a step would write. */
function written(step) {
  const [[name, { value, number, amount, member }]] = Object.entries(step);
  if (/^(delete|remove)/.test(name)) return titled("Refused", null);
  const shown = value ?? member ?? (number === undefined ? undefined : String(number));
  return shown === undefined ? amount !== undefined && titled("Refused addition", String(amount)) : titled("Refused", data(shown));
}

/** Returns a step or a condition as one line, such as "add tea, amount -2". */
function describe(step) {
  const [[name, { key = "", ...fields }]] = Object.entries(step);
  const shown = (value) => (typeof value === "number" || typeof value === "boolean" ? String(value) : excerpt(data(value)));
  return [`${name.replaceAll("_", " ")} ${shown(key)}`, ...Object.entries(fields).map(([field, value]) => `${field} ${shown(value)}`)].join(", ");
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
