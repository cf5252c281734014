// One key: its value and its editor.

import { Live, duet, reader } from "./api.js";
import { h, redraw, say } from "./dom.js";
import { contentOf, download, fileField } from "./files.js";
import { FINDING_OUT, surely } from "./outcome.js";
import { copyNotice, facts, failure, waiting } from "./parts.js";
import { pastPane } from "./past.js";
import { presentAt } from "./present.js";
import { TTL_HINT, changeTtl, ttlOf, wholeTtl } from "./ttl.js";
import { typedPane } from "./typed.js";
import { undoTyped } from "./undo.js";
import { NO_VERSION, change, createTyped, isSameEntry, isWritten, read, unescaped } from "./values.js";
import { count, indented, isJson, moment, size, span } from "./words.js";

/** Longer JSON is shown as it is stored. */
const INDENTED_BYTES = 200_000;
/** No cluster takes a larger value. */
const VALUE_BYTES = 16 << 20;
/** The label of the first element of each type. */
const ELEMENTS = { counter: "Number", set: "First member", map: "First field" };

/**
 * The unsaved edits of this tab, by namespace and key. An edit continues when the user opens its key again.
 * @type {Map<string, object>}
 */
const unsaved = new Map();
addEventListener("beforeunload", (event) => unsaved.size > 0 && event.preventDefault());

const isReadable = ({ text, escaped, bytes }) => !escaped && bytes < INDENTED_BYTES && isJson(text);

/** The key of a lock ends with the id of its own lease. */
const isLock = (key, lease) => Boolean(lease) && key.includes("/") && key.split("/").at(-1).padStart(16, "0") === lease;

function value(version, label, asStored) {
  const content = isReadable(version) && !asStored ? indented(version.text).map(([kind, text]) => (kind ? h(`span.${kind}`, text) : text)) : version.text;
  return [
    version.bytes === 0 ? h("p.quiet", "The value is empty.") : h("pre.value", { tabindex: 0, role: "region", "aria-label": label }, content),
    version.escaped && h("p.quiet", "The value is not plain text, so it is shown with escapes such as \\x00."),
    version.cut && h("p.quiet", "This is only its beginning."),
  ];
}

/** Without a `key`, the pane creates one. It calls `changed` with the key that exists after a change, if any. */
export function entryPane(namespace, key, prefix, changed) {
  const place = `${namespace}/${key ?? ""}`;
  // The draft keeps the `base` that it began with. If the key has another value by now, saving fails.
  // A new key is stored as typed, unless the name of its folder needs escapes.
  let draft = unsaved.get(place) ?? (key ? null : { key: prefix, keyHasEscapes: prefix.includes("\\"), text: "", escaped: false });
  // `busy` is the text while a save is under way.
  let [error, busy, asStored, hasLeft] = [null, "", false, false];
  /** The panes of its counter, set or map, by type. */
  const typedPanes = new Map();
  const live = key && new Live(1000, (last) => read(reader(namespace), key, last));
  const past = key && pastPane(namespace, key, (version, label) => value(version, label, asStored), () => (live.refresh(), changed(key)));
  const set = (next, focus) => () => {
    [draft, error] = [next, null];
    if (!next) unsaved.delete(place);
    redraw(focus);
  };

  async function save(event) {
    event.preventDefault();
    if (busy) return;
    const edit = { key, ...draft };
    if (!key && !draft.keyHasEscapes) edit.key = draft.key.replaceAll("\\", "\\\\");
    const isTyped = edit.kind in ELEMENTS;
    const write = async () => {
      if (edit.kind === "file" && !edit.file) throw new Error("choose a file first");
      Object.assign(edit, { ttl: ttlOf(edit.ttlText), content: edit.kind === "file" ? await contentOf(edit.file, VALUE_BYTES) : undefined });
      if (await (isTyped ? createTyped : change)(duet.namespace(namespace), edit)) return;
      throw new Error(`${key ? "the key was changed meanwhile" : "this key exists already"}; nothing was saved`);
    };
    const hasElement = async () => (await presentAt(namespace, { key: unescaped(edit.key), type: edit.kind, name: edit.element })).value !== null;
    const hasHappened = () => (isTyped ? hasElement() : isWritten(duet.namespace(namespace), edit));
    const report = (text) => ((busy = text), redraw());

    error = null;
    report("Saving…");
    error = await surely(write, { hasHappened, inDoubt: () => report(FINDING_OUT), isStopped: () => hasLeft }).then(() => null, (error) => error);
    busy = "";
    if (key) {
      // The page must not show the old value as the result.
      if (!error) live.value = null;
      live.refresh();
    }
    if (error) return hasLeft ? say(`${edit.key}: ${error.message}`) : redraw();
    unsaved.delete(place);
    say(edit.text === null ? "Deleted." : "Saved.");
    if (hasLeft) return;
    changed(edit.text === null ? undefined : edit.key);
    if (key && edit.text !== null) set(null, "#entry")();
  }

  function editor(now, mode) {
    const isOvertaken = now && !busy && !isSameEntry(now.entry, draft.base);
    // A key that has expired meanwhile gets its TTL again.
    const overtake = set({ ...draft, base: now?.entry, ttlText: now?.entry ? "" : wholeTtl(draft.base ?? {}) }, "#confirm");
    const typed = (field) => (event) => {
      draft[field] = event.target.value;
      unsaved.set(place, draft);
      redraw();
    };
    const cancel = key ? set(null, "#entry") : () => (unsaved.delete(place), changed(undefined));
    const onkeydown = (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) save(event);
      if (event.key === "Escape" && !busy && draft.text === (now?.text ?? "")) cancel();
    };
    const deletes = draft.text === null;
    const { kind = "text", file } = draft;
    const option = (value) => h("option", { value, selected: value === kind }, value);
    const hasText = !deletes && (kind === "text" || kind === "map");
    const text = { id: "text", value: draft.text, oninput: typed("text"), rows: 12, readonly: Boolean(busy), spellcheck: "false" };
    return h(
      "form.editor",
      { onsubmit: save, onkeydown },
      !key && h("label", draft.keyHasEscapes ? "Key, with escapes such as \\\\ and \\x00" : "Key", h("input.mono", { id: "new-key", value: draft.key, oninput: typed("key"), readonly: Boolean(busy), required: true, autocomplete: "off" })),
      !key && h("label", { key: "kind" }, "Type", h("select", { onchange: typed("kind") }, ["text", "file", ...Object.keys(ELEMENTS)].map(option))),
      kind in ELEMENTS && h("label", { key: "element" }, ELEMENTS[kind], h("input.mono", { value: draft.element ?? "", oninput: typed("element"), readonly: Boolean(busy), required: true })),
      kind === "file" && fileField("File", (chosen) => ((draft.file = chosen), redraw())),
      kind === "file" && file && h("p", `The ${size(file.size)} of `, h("bdi", file.name), ` will ${key ? "replace" : "be"} the value, byte for byte.`),
      deletes && h("p", "Delete this key?"),
      hasText && h("label", draft.escaped ? "Value, with escapes such as \\x00" : "Value", h("textarea.mono", text)),
      !deletes && !draft.base && !(kind in ELEMENTS) &&
        h("label", { key: "ttl" }, "TTL", h("input", { value: draft.ttlText ?? "", oninput: typed("ttlText"), readonly: Boolean(busy) }), h("small.quiet", TTL_HINT)),
      hasText && now?.text && isJson(now.text) && !isJson(draft.text) && h("p.notice.warning", "The value was JSON, and this text is not."),
      isOvertaken &&
        h(
          "div.notice.warning",
          { role: "alert" },
          h("p", now.version ? "Somebody has changed this key since you began. It now has this value:" : "This key was deleted or has expired since you began."),
          now.version && value(now, "The other value"),
          h("button", { type: "button", onclick: overtake }, "I have seen it; continue"),
        ),
      failure(error),
      busy && h("p.quiet", { key: "busy", role: "status" }, busy),
      h(
        "div.row",
        h("button", { id: "confirm", class: deletes ? "danger" : "primary", "aria-disabled": String(Boolean(busy)) }, deletes ? "Delete the key" : "Save"),
        !busy && h("button", { id: "cancel", type: "button", onclick: cancel }, "Cancel"),
      ),
      mode === "eventual" && h("p.quiet", "In an eventual namespace, a change that has not reached this replica yet becomes a conflict."),
    );
  }

  function shown(now, about) {
    const ends = ["Expires", now.expiresMs && `in ${span(Math.max(0, now.expiresMs - Date.now()))}`];
    const ttl = h("button", { key: "ttl", onclick: () => changeTtl(namespace, key, now, () => live.refresh()) }, "TTL");
    if (now.kind === "absent") return [h("p.quiet", "The key has no value."), past.view(now, about)];
    if (now.kind !== "value") {
      const undo = about.details.history?.kept && h("button", { key: "undo", onclick: () => undoTyped(namespace, key, () => (live.refresh(), changed(key))) }, "An earlier state");
      return [h("div.row", ttl, undo), facts(["Type", now.types.join(" and ")], ends)];
    }
    if (isLock(key, now.lease)) {
      const notice = h("p.notice", "This key holds the lock ", h("bdi.mono", key.slice(0, key.lastIndexOf("/"))), ", or waits for it. It ends with its lease.");
      return [notice, value(now, "The value", asStored), facts(["Written", moment(now.writtenMs)], ["Lease", now.lease])];
    }
    const { text, escaped, entry: base } = now;
    const toggle = () => ((asStored = !asStored), redraw());
    return [
      h(
        "div.row",
        !now.cut && h("button", { key: "edit", onclick: set({ text, escaped, base }, "#text") }, "Edit"),
        h("button", { key: "download", onclick: () => download(key.split("/").findLast(Boolean) ?? "value", [now.entry.value]) }, "Download"),
        h("button", { key: "upload", onclick: set({ kind: "file", text: "", base }, "[type=file]") }, "Upload"),
        !now.lease && ttl,
        h("button", { key: "delete", onclick: set({ text: null, escaped, base }, "#cancel") }, "Delete"),
        isReadable(now) && h("label.check", h("input", { type: "checkbox", checked: asStored, onchange: toggle }), "As stored"),
      ),
      value(now, "The value", asStored),
      facts(["Size", size(now.bytes)], ["Written", now.version === NO_VERSION ? "at this site; not at the centre yet" : moment(now.writtenMs)], ["Revision", now.revision], ["Writes", now.writes && count(now.writes)], ends, ["Lease", now.lease]),
      past.view(now, about),
    ];
  }

  function view(about) {
    const now = key && live.value;
    const types = now?.types ?? [];
    for (const [type, pane] of typedPanes) if (!types.includes(type)) pane.leave(), typedPanes.delete(type);
    const elements = types.map((type) => typedPanes.get(type) ?? typedPanes.set(type, typedPane(namespace, key, type, () => changed(undefined))).get(type));
    const hasSeveral = types.length + (now?.kind === "value") > 1;
    return h(
      "section.card.entry",
      { key: `entry ${key}`, "aria-labelledby": "entry" },
      h("h2", { id: "entry", tabindex: -1 }, key ? h("bdi.mono", key) : "New key"),
      key && (live.error || !now) && waiting(live),
      now?.isCopy && about.row.mode === "strong" && copyNotice(),
      hasSeveral && h("p.notice.warning", "Two replicas have given this key different types. A delete removes all its values."),
      !draft && elements.map((pane) => h("div.typed", { key: pane.kind }, hasSeveral && h("h3", `As a ${pane.kind}`), pane.view())),
      draft ? editor(now, about.row.mode) : now && shown(now, about),
    );
  }

  function leave() {
    hasLeft = true;
    if (key) live.stop();
    typedPanes.forEach((pane) => pane.leave());
  }
  return { view, leave };
}
