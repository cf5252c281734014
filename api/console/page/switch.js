// A mode switch: its plan, its course with an abort, and its result.

import { Live, call, duet, pause } from "./api.js";
import { ask } from "./dialog.js";
import { h, redraw, say } from "./dom.js";
import { switches } from "./namespace.js";
import { FINDING_OUT, surely } from "./outcome.js";
import { card, failure, mode, state, waiting } from "./parts.js";
import { ranked, table } from "./table.js";
import { Course } from "./timeline.js";
import { counted, nodes, sentence, span } from "./words.js";

const STEPS = {
  strong: [
    ["gathering", "The replicas exchange missing writes. Clients can write."],
    ["sealing", "The replicas stop taking writes. New writes wait."],
    ["converging", "The replicas exchange the last writes. New writes wait."],
  ],
  eventual: [["ending", "The log gets its last entry. New writes wait."]],
};

const AFTERWARDS = {
  strong: "Afterwards, reads see every acknowledged write, and transactions and locks work. Without a majority, requests are refused.",
  eventual: "Afterwards, every replica takes writes, also in a partition. Reads can be old. Transactions, locks and the history end.",
};

/** The time that the timeline shows before and after the switch, and between two samples, in milliseconds. */
const MARGIN = 600;
const PULSE = 20;
/** The seconds in which the user can cancel a switch that leaves out a node. The switch itself is too fast for an abort. */
const GRACE = 10;

/** @type {(excluded: number[]) => string} */
const riskOf = (excluded) =>
  `Acknowledged writes that exist only on ${nodes(excluded)} will be missing after this switch. ` +
  "They return with their node, unless a newer write has replaced them. If that node never returns, they are lost.";

/** Repeats the risk of leaving out nodes, and calls `start` unless the user cancels in time. */
async function countDown(excluded, start) {
  let left = GRACE;
  const run = async () => (form.close(), start(), "The switch begins.");
  const body = () => [h("p.notice.bad", riskOf(excluded)), h("p", { role: "timer" }, `The switch begins in ${counted(left, "second")}, unless you cancel it.`)];
  const form = ask({ title: `Switching without ${nodes(excluded)}`, action: "Switch now", danger: true, body, run });
  for (; left > 0 && !form.isClosed; left--) {
    redraw();
    await pause(1000);
  }
  if (!form.isClosed) run();
}

/** Names the losses of a switch, and calls `start` when the user has accepted them. */
function confirmCosts(namespace, costs, start) {
  const run = async () => (form.close(), start(), "The switch begins.");
  const body = () => costs.map((text) => h("p.notice.warning", sentence(text)));
  const form = ask({ title: `Switch ${namespace} to eventual?`, action: "Switch now", danger: true, confirm: namespace, body, run });
}

const other = (word) => (word === "strong" ? "eventual" : "strong");

export function switchPage({ name: namespace }, latest) {
  let [without, error, run, hasLeft] = [[], null, null, false];
  // When the last switch that has ended was asked for. The state of the cluster can still show it for a second.
  let ended = null;
  const present = () => latest()?.namespaces.find(({ name }) => name === namespace)?.mode;
  const plan = new Live(1000, async (last) => {
    if (run || !present()) return last;
    const to = other(present());
    return duet.planSwitch(namespace, to, { without: to === "strong" ? without : [] });
  });

  /** Samples the requests until the switch has ended. With `request`, it begins the switch after the first samples. */
  async function watch(to, request) {
    const own = (run = { to, course: new Course(), hasBegun: !request, progress: null, result: null, until: Infinity });
    error = null;
    redraw(request && "#course");
    const begin = async () => {
      own.course.asked();
      error = await settle(own, () => duet.switch(namespace, to, request), ({ mode, progress }) => mode === to || progress?.to === to);
      own.hasBegun = true;
      if (error) run = null;
      redraw(error && "#begin");
    };
    if (request) pause(MARGIN).then(() => hasLeft || begin());
    const isShown = () => run === own && !hasLeft;
    const rest = () => pause(own.result ? PULSE : Math.min(1000, Math.max(PULSE, own.course.length() / 100)));
    follow(own, isShown, rest);
    while (isShown() && performance.now() < own.until) {
      const up = latest().nodes.filter(({ row }) => row.reachable).map(({ row }) => row.id);
      own.course.add(await call("pulse", { namespace, nodes: up }).catch(() => ({})));
      redraw();
      await rest();
    }
  }

  /** Asks the catalog until the switch has ended. Its answers may take long, so the samples do not wait for them. */
  async function follow(own, isShown, rest) {
    for (; isShown() && !own.result; await rest()) {
      if (!own.hasBegun) continue;
      const switches = await call("switches", { namespace }).catch((failed) => ((own.silence = failed), null));
      if (!switches || !isShown()) continue;
      [own.silence, own.progress] = [null, switches.progress];
      if (own.progress) own.course.step(own.progress);
      else end(own, switches);
    }
  }

  /** Runs a request until its outcome is certain, and returns its error or null. */
  async function settle(own, request, isDone) {
    const help = { hasHappened: async () => isDone(await call("switches", { namespace })), inDoubt: () => (own.isInDoubt = true), isStopped: () => hasLeft };
    const failed = await surely(request, help).then(() => null, (failed) => failed);
    own.isInDoubt = false;
    return failed;
  }

  function end(own, { mode: now, epoch, history }) {
    const last = history.at(-1);
    const isDone = now === own.to;
    ended = last?.asked_ms;
    own.course.end(last, now);
    own.until = performance.now() + MARGIN;
    own.result = isDone
      ? `${namespace} is ${now}, in epoch ${epoch}. The switch took ${span(last?.took_ms)}, and writes waited for ${span(last?.stopped_ms)}.`
      : `The switch was aborted. ${namespace} is ${now}, and clients can write.`;
    own.isDone = isDone;
    error = null;
    say(own.result, { isOnPage: true });
    if (document.activeElement.matches("#abort, body")) redraw("#course");
  }

  async function abort() {
    const own = run;
    const failed = await settle(own, () => duet.abortSwitch(namespace), ({ progress }) => !progress);
    // The result says more than the refusal of an abort that has come too late.
    if (!own.result) error = failed;
    redraw();
  }

  function again() {
    [run, error, without, plan.value] = [null, null, [], null];
    plan.refresh();
    redraw("h1");
  }

  function course({ to, course, progress, result, isDone, hasBegun, isInDoubt, silence }) {
    const steps = STEPS[progress?.to ?? to];
    const at = result ? steps.length : steps.findIndex(([step]) => step === progress?.step);
    const step = ([step, text], place) =>
      h("li", { class: place < at && "done", "aria-current": place === at && "step" }, h("strong", sentence(step).slice(0, -1)), h("span", text));
    return h(
      "section.card",
      { key: "course", "aria-labelledby": "course" },
      h("h2", { id: "course", tabindex: -1 }, "From ", mode(other(to)), " to ", mode(to)),
      result && h("p", { class: `notice ${isDone ? "good" : "warning"}` }, result),
      (!result || isDone) && h("ol.steps", steps.map(step)),
      progress?.waits_for.length > 0 && h("p.notice.warning", { role: "status" }, `The switch waits for ${nodes(progress.waits_for)}.`),
      course.view(other(to)),
      !result && isInDoubt && h("p.quiet", FINDING_OUT),
      failure(error ?? silence),
      result ? h("button", { key: "again", onclick: again }, "Plan another switch") : hasBegun && h("button.danger", { id: "abort", onclick: abort }, "Abort the switch"),
    );
  }

  function planned({ from, to, members, blocks, notes, costs, stopped_ms }) {
    const toggle = (node) => () => {
      without = without.includes(node) ? without.filter((other) => other !== node) : [...without, node];
      plan.refresh();
    };
    const leaveOut = (node) => h("input", { type: "checkbox", checked: without.includes(node), onchange: toggle(node), "aria-label": `Switch without node ${node}` });
    const columns = [["Node"], ["State"], ["Records", "number wide"], ["Writes under way", "number wide"], ["Leave out", "number unsorted"]].slice(0, to === "strong" ? 5 : 4);
    const cells = ({ node, reachable, state: text, keys, writes }) =>
      [node, `Node ${node}`, reachable ? state("good", text.replace(/^member/, "replica")) : state("bad", "down"), ranked(keys), ranked(writes), leaveOut(node)].slice(0, columns.length + 1);
    const excluded = to === "strong" ? without : [];
    const start = () => watch(to, { wait: false, without: excluded });
    const begin = excluded.length ? () => countDown(excluded, start) : costs.length ? () => confirmCosts(namespace, costs, start) : start;
    return h(
      "section.card",
      { key: "plan", "aria-labelledby": "plan" },
      h("h2", { id: "plan" }, "Plan: from ", mode(from), " to ", mode(to)),
      excluded.length ? h("p.notice.bad", { role: "alert" }, riskOf(excluded)) : h("p", AFTERWARDS[to], " No acknowledged write is lost."),
      table("Replicas", columns, members.map(cells)),
      blocks.map((text) => h("p.notice.bad", sentence(text.replace(/With --without [\d,]+,/, "If you leave them out in the table,")))),
      notes.map((text) => h("p.notice.warning", sentence(text))),
      stopped_ms !== null && blocks.length === 0 && h("p", `Writes will wait for about ${span(stopped_ms)}. Reads continue.`),
      failure(error ?? plan.error),
      h("button", { key: "begin", id: "begin", class: excluded.length ? "danger" : "primary", onclick: begin }, blocks.length ? `Switch to ${to} as soon as possible` : `Switch to ${to}`),
    );
  }

  function view({ row, details }) {
    // Another operator may have begun a switch.
    const progress = details.switches?.progress;
    if (progress && progress.asked_ms !== ended && !run) queueMicrotask(() => run || watch(progress.to));
    const isCurrent = plan.value?.from === row.mode && plan.value.to !== row.mode;
    return [run ? course(run) : isCurrent ? planned(plan.value) : card("Plan", waiting(plan)), details.switches && switches(details.switches)];
  }

  return { view, leave: () => ((hasLeft = true), plan.stop()) };
}
