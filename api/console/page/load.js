// The load of the last hour, as the server has recorded it.

import { Live, call } from "./api.js";
import { chart } from "./chart.js";
import { h, redraw } from "./dom.js";
import { waiting } from "./parts.js";

const MINUTE = 60_000;
/** After this time without a sample, the charts end with a gap. */
const OVERDUE_MS = 25_000;
/** The name of each period, its minutes, and the minutes between two labels. */
const PERIODS = [["5 min", 5, 1], ["15 min", 15, 5], ["1 hour", 60, 15]];

const rate = (name, tone) => ({ name, tone, of: (point) => +point[name.toLowerCase()].toFixed(2) });
const latency = (name, tone) => ({ name, tone, of: (point) => point[`${name}_us`] / 1000 || null });
const CHARTS = [
  { title: "Requests", unit: "per second", series: [rate("Reads", "strong"), rate("Writes", "eventual")] },
  { title: "Latency", unit: "in ms", series: [latency("p50", "gathering"), latency("p99", "warning")] },
  { title: "Errors", unit: "per second", series: [rate("Errors", "bad")] },
];

const timeOf = (ms) => new Date(ms).toLocaleTimeString([], { hourCycle: "h23" });

/** @param {{ namespace?: string, node?: number }} subject Without either, the charts show the cluster. */
export function loadCard(subject) {
  const live = new Live(5000, () => call("load", subject));
  let pointed = null;
  const point = (time) => ((pointed = time), redraw());

  function view() {
    const { points: all = [], now_ms = Date.now(), started_ms } = live.value ?? {};
    // Until the user chooses a period, it is the shortest one with all samples.
    const fitting = PERIODS.find(([, minutes]) => now_ms - started_ms < minutes * MINUTE) ?? PERIODS.at(-1);
    const [chosen, minutes, tick] = PERIODS.find(([name]) => name === sessionStorage.period) ?? fitting;
    const to = now_ms - all.at(-1)?.to_ms < OVERDUE_MS ? all.at(-1).to_ms : now_ms;
    const from = to - minutes * MINUTE;
    const points = all.filter(({ to_ms }) => to_ms > from);
    const marked = points.find(({ from_ms, to_ms }) => from_ms < (pointed ?? to) && (pointed ?? to) <= to_ms);
    const choice = ([name]) => h("button.small", { "aria-pressed": String(name === chosen), onclick: () => ((sessionStorage.period = name), redraw()) }, name);
    return h(
      "section.card.load",
      { "aria-label": "Load" },
      h("div.heading", h("h2", "Load", h("span.quiet.wide", ` at ${timeOf(pointed ?? to)}`)), h("div.segments", { role: "group", "aria-label": "Period" }, PERIODS.map(choice))),
      (live.error || !live.value) && waiting(live),
      h("div.charts", CHARTS.map((content) => chart(content, points, { from, to, tick: tick * MINUTE, marked, point }))),
      h("small.quiet", "A sample every 10 seconds; grey times have none. Latency is the highest of any namespace and node.", started_ms > from && ` The server of this console started at ${timeOf(started_ms)}, and knows no earlier load.`),
    );
  }

  return { view, leave: () => live.stop() };
}
