// One key: its value, its past, and its editor.

import { Live, duet } from "./api.js";
import { h, redraw, say } from "./dom.js";
import { contentOf, download, fileField } from "./files.js";
import { command, facts, failure, waiting } from "./parts.js";
import { typedPane } from "./typed.js";
import { change, createTyped, earlier, read } from "./values.js";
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
  // The draft keeps the version that it began with. If the key has another one by now, saving fails.
  // A new key is stored as typed, unless the name of its folder needs escapes.
  let draft = unsaved.get(place) ?? (key ? null : { key: prefix, keyHasEscapes: prefix.includes("\\"), text: "", escaped: false });
  let [error, isBusy, asStored, past, typedValue] = [null, false, false, null, null];
  const live = key && new Live(1000, (last) => read(duet.namespace(namespace), key, last));
  const set = (next, focus) => () => {
    [draft, error] = [next, null];
    if (!next) unsaved.delete(place);
    redraw(focus);
  };

  async function save(event) {
    event.preventDefault();
    if (isBusy) return;
    const edit = { key, ...draft };
    if (!key && !draft.keyHasEscapes) edit.key = draft.key.replaceAll("\\", "\\\\");
    isBusy = true;
    const conflict = { message: `${key ? "the key was changed meanwhile" : "this key exists already"}; nothing was saved` };
    const write = async () => {
      if (edit.kind in ELEMENTS) return createTyped(duet.namespace(namespace), edit);
      if (edit.kind === "file" && !edit.file) throw new Error("choose a file first");
      return change(duet.namespace(namespace), { ...edit, content: edit.kind === "file" ? await contentOf(edit.file, VALUE_BYTES) : undefined });
    };
    error = await write().then((held) => (held ? null : conflict), (error) => error);
    isBusy = false;
    if (key) live.refresh();
    if (error) return redraw();
    unsaved.delete(place);
    say(edit.text === null ? "Deleted." : "Saved.");
    changed(edit.text === null ? undefined : edit.key);
    if (key && edit.text !== null) set(null, "#entry")();
  }

  async function showPast(steps = earlier(duet.namespace(namespace), key)) {
    try {
      const found = (await steps.next()).value ?? past;
      past = { ...found, steps, of: found.versions[0]?.version };
    } catch (failed) {
      [error, past] = [failed, null];
    }
    redraw(error ? null : "#past");
  }

  function editor(now, mode) {
    const isOvertaken = now && now.version !== draft.version;
    const typed = (field) => (event) => {
      draft[field] = event.target.value;
      unsaved.set(place, draft);
      redraw();
    };
    const cancel = key ? set(null, "#entry") : () => (unsaved.delete(place), changed(undefined));
    const onkeydown = (event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) save(event);
      if (event.key === "Escape" && draft.text === (now?.text ?? "")) cancel();
    };
    const deletes = draft.text === null;
    const { kind = "text", file } = draft;
    const option = (value) => h("option", { value, selected: value === kind }, value);
    const hasText = !deletes && (kind === "text" || kind === "map");
    const text = { id: "text", value: draft.text, oninput: typed("text"), rows: 12, spellcheck: "false" };
    return h(
      "form.editor",
      { onsubmit: save, onkeydown },
      !key && h("label", draft.keyHasEscapes ? "Key, with escapes such as \\\\ and \\x00" : "Key", h("input.mono", { id: "new-key", value: draft.key, oninput: typed("key"), required: true, autocomplete: "off" })),
      !key && h("label", { key: "kind" }, "Type", h("select", { onchange: typed("kind") }, ["text", "file", ...Object.keys(ELEMENTS)].map(option))),
      kind in ELEMENTS && h("label", { key: "element" }, ELEMENTS[kind], h("input.mono", { value: draft.element ?? "", oninput: typed("element"), required: true })),
      kind === "file" && fileField("File", (chosen) => ((draft.file = chosen), redraw())),
      kind === "file" && file && h("p", `The ${size(file.size)} of `, h("bdi", file.name), ` will ${key ? "replace" : "be"} the value, byte for byte.`),
      deletes && h("p", "Delete this key?"),
      hasText && h("label", draft.escaped ? "Value, with escapes such as \\x00" : "Value", h("textarea.mono", text)),
      hasText && now?.text && isJson(now.text) && !isJson(draft.text) && h("p.notice.warning", "The value was JSON, and this text is not."),
      isOvertaken &&
        h(
          "div.notice.warning",
          { role: "alert" },
          h("p", now.version ? "Somebody has changed this key since you began. It now has this value:" : "Somebody has deleted this key since you began."),
          now.version && value(now, "The other value"),
          h("button", { type: "button", onclick: set({ ...draft, version: now.version }, "#confirm") }, "I have seen it; continue"),
        ),
      failure(error),
      h(
        "div.row",
        h("button", { id: "confirm", class: deletes ? "danger" : "primary" }, deletes ? "Delete the key" : "Save"),
        h("button", { id: "cancel", type: "button", onclick: cancel }, "Cancel"),
      ),
      mode === "eventual" && h("p.quiet", "In an eventual namespace, a change that has not reached this replica yet becomes a conflict."),
    );
  }

  function history(now, { row, details }) {
    if (row.mode === "eventual") return h("p.quiet", "An eventual namespace keeps no earlier values.");
    if (details.history && !details.history.kept) return [h("p.quiet", "The namespace keeps no earlier values. To keep them for a day"), command(`duet ns set-history ${namespace} 24h`)];
    if (!past) return now.revision && h("button", { onclick: () => showPast() }, "Show its history");
    const version = (one) => h("li", { key: one.version }, h("p.quiet", `${moment(one.writtenMs)} · revision\u00a0${one.revision}`), value(one, `Revision ${one.revision}`, asStored));
    return [
      h("h3", { id: "past", tabindex: -1 }, "History"),
      past.of !== now.version && h("button.small", { onclick: () => showPast() }, "Show the newer values, too"),
      h("ol.past", past.versions.map(version)),
      past.end === "more" && h("button.small", { onclick: () => showPast(past.steps) }, "Show earlier values"),
      past.end !== "more" && h("p.quiet", past.end === "created" ? "With this value, the key was created." : "The history does not reach further back."),
    ];
  }

  function shown(now, about) {
    const ends = ["Expires", now.expiresMs && `in ${span(Math.max(0, now.expiresMs - Date.now()))}`];
    if (now.kind === "absent") return h("p.quiet", "The key has no value.");
    if (now.kind !== "value") return [typedValue.view(), facts(["Type", now.kind], ends)];
    if (isLock(key, now.lease)) {
      const notice = h("p.notice", "This key holds the lock ", h("bdi.mono", key.slice(0, key.lastIndexOf("/"))), ", or waits for it. It ends with its lease.");
      return [notice, value(now, "The value", asStored), facts(["Written", moment(now.writtenMs)], ["Lease", now.lease])];
    }
    const { text, escaped, version } = now;
    const toggle = () => ((asStored = !asStored), redraw());
    return [
      h(
        "div.row",
        !now.cut && h("button", { key: "edit", onclick: set({ text, escaped, version }, "#text") }, "Edit"),
        h("button", { key: "download", onclick: () => download(key.split("/").findLast(Boolean) ?? "value", [now.entry.value]) }, "Download"),
        h("button", { key: "upload", onclick: set({ kind: "file", text: "", version }, "[type=file]") }, "Upload"),
        h("button", { key: "delete", onclick: set({ text: null, escaped, version }, "#cancel") }, "Delete"),
        isReadable(now) && h("label.check", h("input", { type: "checkbox", checked: asStored, onchange: toggle }), "As stored"),
      ),
      value(now, "The value", asStored),
      facts(["Size", size(now.bytes)], ["Written", moment(now.writtenMs)], ["Revision", now.revision], ["Writes", now.writes && count(now.writes)], ends, ["Lease", now.lease]),
      failure(error),
      history(now, about),
    ];
  }

  function view(about) {
    const now = key && live.value;
    if (typedValue?.kind !== now?.kind) {
      typedValue?.leave();
      typedValue = now?.kind in ELEMENTS ? typedPane(namespace, key, now.kind, () => changed(undefined)) : null;
    }
    return h(
      "section.card.entry",
      { key: `entry ${key}`, "aria-labelledby": "entry" },
      h("h2", { id: "entry", tabindex: -1 }, key ? h("bdi.mono", key) : "New key"),
      key && (live.error || !now) && waiting(live),
      draft ? editor(now, about.row.mode) : now && shown(now, about),
    );
  }

  return { view, leave: () => key && (live.stop(), typedValue?.leave()) };
}
