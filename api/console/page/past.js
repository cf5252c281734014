// The earlier values of a key, also of a deleted one, and the dialog that puts one back.
// @ts-check

import { call, duet } from "./api.js";
import { ask } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { command, failure } from "./parts.js";
import { followPresent, titled } from "./present.js";
import { TTL_HINT, ttlOf, wholeTtl } from "./ttl.js";
import { change, earlier, isWritten, lastValue, unescaped } from "./values.js";
import { moment } from "./words.js";

/** @import { Entry } from "../../../client/javascript/src/index.js" */
/** @typedef {{ entry?: Entry, version?: string, revision?: string, writtenMs?: number }} Version */
/** @typedef {{ versions: Version[], end: string }} Found */

/** @type {Record<string, string>} */
const ENDS = {
  created: "With this value, the key was created.",
  compacted: "The history does not reach further back.",
  deleted: "This was its last value.",
  unknown: "The history has no plain value of this key. For a counter, a set or a map, use duet rewind.",
};

/**
 * @param {string} namespace
 * @param {string} key
 * @param {(version: any, label: string) => unknown} showValue
 * @param {() => void} changed
 */
export function pastPane(namespace, key, showValue, changed) {
  /** @type {(Found & { steps: AsyncGenerator<Found, Found>, of?: string }) | null} */
  let past = null;
  /** @type {unknown} */
  let error = null;
  let isLoading = false;

  /** @returns {AsyncGenerator<Found, Found>} */
  async function* ofDeletedKey() {
    const [line] = (await call("deleted", { namespace, key, is_prefix: false })).lines;
    const last = line && (await lastValue(duet.namespace(namespace), key, BigInt(line.revision)));
    yield* [];
    return last ? { versions: [last], end: "deleted" } : { versions: [], end: "unknown" };
  }

  /**
   * @param {Version} now
   * @param {AsyncGenerator<Found, Found>} [steps]
   */
  async function load(now, steps = now.entry ? earlier(duet.namespace(namespace), key) : ofDeletedKey()) {
    if (isLoading) return;
    [isLoading, error] = [true, null];
    redraw();
    try {
      const found = (await steps.next()).value;
      past = { ...found, steps, of: now.entry && found.versions[0]?.version };
    } catch (failed) {
      [error, past] = [failed, null];
    }
    isLoading = false;
    redraw(error ? undefined : "#past");
  }

  /** @param {Version} old */
  function putBack(old) {
    const present = followPresent(namespace, { key: unescaped(key) }, true);
    const isAbsent = () => present.seen()?.value === null;
    const edit = { key, text: "", escaped: false, content: old.entry?.value };
    /** @param {Record<string, string>} values */
    const run = async ({ ttl }) => {
      const isSaved = await change(duet.namespace(namespace), { ...edit, base: present.seen()?.entry ?? undefined, ttl: isAbsent() ? ttlOf(ttl) : undefined });
      if (!isSaved) throw new Error("the key was changed meanwhile; nothing was saved");
      return "The value is back.";
    };
    ask({
      title: "Put this value back?",
      action: "Put it back",
      isWide: true,
      values: { ttl: wholeTtl(old.entry ?? {}) },
      body: (form) => [h("div.grid", titled("Earlier", old.entry?.value ?? null, moment(old.writtenMs)), present.view()), isAbsent() && form.text("ttl", "TTL", { hint: TTL_HINT })],
      isReady: present.isReady,
      run,
      hasHappened: () => isWritten(duet.namespace(namespace), edit),
      closed: () => (present.stop(), changed()),
    });
  }

  /**
   * @param {Version} now
   * @param {{ row: { mode: string }, details: { history?: { kept: unknown } }, isCopy: boolean }} about
   */
  function view(now, { row, details, isCopy }) {
    if (isCopy) return h("p.quiet", "A site has no earlier values. Its centre may have them.");
    if (row.mode === "eventual") return h("p.quiet", "An eventual namespace keeps no earlier values.");
    if (details.history && !details.history.kept) {
      return [h("p.quiet", "The namespace keeps no earlier values. To keep them for a day"), command(`duet ns set-history ${namespace} 24h`)];
    }
    const status = isLoading ? h("p.quiet", "Loading…") : failure(error);
    if (!past) return [h("button", { onclick: () => load(now) }, now.entry ? "Show its history" : "Show its last value"), status];

    const { versions, end, steps, of } = past;
    /** @param {Version} one */
    const item = (one) =>
      h(
        "li",
        { key: one.version },
        h("p.quiet", `${moment(one.writtenMs)} · revision\u00a0${one.revision}`),
        showValue(one, `Revision ${one.revision}`),
        one.version !== now.version && h("button.small", { onclick: () => putBack(one), "aria-label": `Put back revision ${one.revision}` }, "Put back"),
      );
    return [
      h("h3", { id: "past", tabindex: -1 }, "History"),
      of !== now.version && h("button.small", { onclick: () => load(now) }, "Show the newer values, too"),
      h("ol.past", versions.map(item)),
      end === "more" ? h("button.small", { onclick: () => load(now, steps) }, "Show earlier values") : h("p.quiet", ENDS[end]),
      status,
    ];
  }
  return { view };
}
