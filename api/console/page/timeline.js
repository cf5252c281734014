// The load around a switch: a row of bars for writes, one for reads, and the phases under them.

import { h } from "./dom.js";
import { count, span } from "./words.js";

const CELLS = 64;

/** The samples and the phases of one switch. Times are those of this browser. */
export class Course {
  #began = performance.now();
  /** For each node, the time and the counts of its last sample. */
  #last = new Map();
  /** The requests that a node has answered between two of its samples. */
  #answered = [];
  /** When each phase began, and its name. */
  #phases = [];
  #asked = null;
  #now = this.#began;

  length = () => this.#now - this.#began;

  add(counts) {
    this.#now = performance.now();
    // Before the first sample, the rows would show a pause that there was not.
    if (this.#last.size === 0 && this.#phases.length === 0) this.#began = this.#now;
    for (const [node, now] of Object.entries(counts)) {
      const [from, before] = this.#last.get(node) ?? [];
      // A node that starts again counts from zero.
      if (before) this.#answered.push({ from, to: this.#now, counts: now.map((value, at) => Math.max(0, value - before[at])) });
      this.#last.set(node, [this.#now, now]);
    }
  }

  asked() {
    this.#asked = performance.now();
  }

  step({ step }) {
    const phase = step === "gathering" ? "gathering" : "stopped";
    if (this.#phases.at(-1)?.[1] !== phase) this.#phases.push([this.#phases.length ? this.#now : (this.#asked ?? this.#began), phase]);
  }

  /** Takes the exact times from the catalog: a whole switch can fall between two samples. */
  end(past, mode) {
    const ended = this.#asked === null || !past ? this.#now : Math.min(this.#now, this.#asked + past.took_ms);
    const stopped = ended - (past?.stopped_ms ?? 0);
    this.#phases = [[Math.min(this.#asked ?? this.#began, stopped), "gathering"], [stopped, "stopped"], [ended, mode]];
  }

  /** Returns the requests per second in each cell, for writes (0) or reads (1). */
  #rates(kind) {
    const [width, rates] = [this.length() / CELLS, Array(CELLS).fill(0)];
    for (const { from, to, counts } of this.#answered) {
      const [first, last] = [(from - this.#began) / width, (to - this.#began) / width];
      for (let cell = Math.floor(first); cell < Math.min(last, CELLS); cell++) {
        rates[cell] += (1000 * counts[kind] * (Math.min(last, cell + 1) - Math.max(first, cell))) / (to - from);
      }
    }
    return rates;
  }

  view(before) {
    if (this.length() === 0) return null;
    const chart = (label, ...shapes) => h("svg", { viewBox: `0 0 ${CELLS} 1`, preserveAspectRatio: "none", role: "img", "aria-label": label }, shapes);
    const place = (at) => Math.max(0, ((at - this.#began) / this.length()) * CELLS);
    const phases = [[this.#began, before], ...this.#phases].map(([at, name], index, all) => {
      const [x, end] = [place(at), place(all[index + 1]?.[0] ?? this.#now)];
      return { class: name, x, width: end > x ? Math.max(end - x, 0.25) : 0, y: 0, height: 1 };
    });
    const stopped = phases.filter((phase) => phase.class === "stopped");
    const bars = (label, kind) => {
      const rates = this.#rates(kind);
      const most = Math.max(...rates);
      const bar = (rate, x) => rate > 0 && h("rect.bar", { x: x + 0.1, width: 0.8, y: 1 - rate / most, height: rate / most });
      const words = most > 0 ? `up to ${count(most)}/s` : "none";
      return h("div.track", h("span", label, h("small.quiet", words)), chart(`${label}: ${words}`, stopped.map((phase) => h("rect.shade", phase)), rates.map(bar)));
    };
    const legend = (name, text) => h("span", { class: name }, text);
    return h(
      "figure.timeline",
      bars("Writes", 0),
      bars("Reads", 1),
      h("div.track.phases", h("span", "Phase"), chart("The phases of the switch", [...phases, ...stopped].map((phase) => h("rect", phase)))),
      h(
        "figcaption",
        legend("strong", "strong"),
        legend("eventual", "eventual"),
        legend("gathering", "switching"),
        legend("stopped", "writes wait"),
        h("span.quiet", `${span(this.length())} from left to right`),
      ),
    );
  }
}
