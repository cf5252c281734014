// A counter, a set or a map: its elements in pages, and the dialogs that change them.

import { Live, duet, fetchList, reader } from "./api.js";
import { ask } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { Entry } from "./duet/encoding.js";
import { action, searchField, waiting } from "./parts.js";
import { presentAt, titled } from "./present.js";
import { table } from "./table.js";
import { addElement, editable, excerpt, isSame, replaceNumber, unescaped, wholeNumber } from "./values.js";
import { counted } from "./words.js";

const PAGE = 50;

/**
 * @param {string} name The namespace.
 * @param {string} escapedKey
 * @param {"counter" | "set" | "map"} kind
 * @param {() => void} deleted
 */
export function typedPane(name, escapedKey, kind, deleted) {
  const [key, noun, namespace] = [unescaped(escapedKey), kind === "set" ? "member" : "field", () => duet.namespace(name)];
  // The cursors of the pages up to the open one, and the name that the user looks for.
  let [cursors, sought] = [[], ""];
  const live = new Live(1000, () => (sought ? find(sought) : page(cursors)));

  async function page(trail) {
    const { entries, next } = await fetchList(name, "elements", { key, limit: PAGE, cursor: trail.at(-1), freshness: "if-possible" });
    return { entries: entries.map((row) => new Entry(row)).filter(({ type }) => type === kind), next, trail };
  }

  async function find(element) {
    const found = await (kind === "set" ? reader(name).hasMember(key, element) : reader(name).field(key, element));
    return { entries: found ? [{ name: element, value: found.value }] : [], trail: [] };
  }

  function change(question, write, result = "Saved.") {
    ask({ action: "Save", ...question, run: async (values) => (await write(values), result), closed: () => live.refresh() });
  }

  const present = async (element) => (await presentAt(name, { key, type: kind, name: element })).value;

  function addAmount() {
    const body = (form) => form.text("amount", "Amount", { required: true, hint: "A negative amount subtracts." });
    // With an id, a repetition counts once.
    const id = crypto.getRandomValues(new Uint8Array(16));
    const add = ({ amount }) => namespace().add(key, wholeNumber(amount), { id: `console/${id.join(".")}/${wholeNumber(amount)}` });
    change({ title: "Add to the counter", values: { amount: "1" }, body }, add);
  }

  function setNumber(number) {
    let seen = BigInt(number ?? 0);
    const body = (form) => form.text("number", "Number", { required: true });
    const hasHappened = async ({ number }) => (await present()) === String(wholeNumber(number));
    change({ title: "Set the counter", values: { number }, body, hasHappened }, async ({ number }) => {
      if (await replaceNumber(namespace(), key, seen, wholeNumber(number))) return;
      seen = (await namespace().counter(key)) ?? 0n;
      throw new Error(`the counter was changed to ${seen} meanwhile, so nothing was saved; save again to replace that number`);
    });
  }

  function newElement() {
    const body = (form) => [form.text("element", kind === "set" ? "Member" : "Field", { required: true }), kind === "map" && form.text("text", "Value", { rows: 5 })];
    const hasHappened = async ({ element, text = "" }) => isSame(await present(element), kind === "set" ? element : text);
    change({ title: `New ${noun}`, body, hasHappened }, async ({ element, text = "" }) => {
      if (!(await addElement(namespace(), key, kind, element, text))) throw new Error(`this ${noun} exists already; nothing was saved`);
    });
  }

  function editField({ name: field, value }) {
    const { text: before, escaped } = editable(value);
    const typed = (text) => (escaped ? unescaped(text) : text);
    let seen = value;
    const body = (form) => [form.text("text", escaped ? "Value, with escapes such as \\x00" : "Value", { rows: 8 }), seen !== value && titled("Now", seen)];
    const hasHappened = async ({ text }) => isSame(await present(field), typed(text));
    change({ title: `Edit ${excerpt(field)}`, values: { text: before }, body, hasHappened }, async ({ text }) => {
      const unchanged = seen === null ? { lacks_field: { key, field } } : { field: { key, field, is: seen } };
      if ((await namespace().transaction([unchanged], [{ set_field: { key, field, value: typed(text) } }])).held) return;
      seen = await present(field);
      throw new Error("the field was changed meanwhile, so nothing was saved; save again to replace the value that it has now");
    });
  }

  function remove(element) {
    const question = { title: `Remove this ${noun}?`, action: "Remove", danger: true, body: () => h("p", h("bdi.mono", excerpt(element))) };
    change(question, () => (kind === "set" ? namespace().removeMember(key, element) : namespace().removeField(key, element)), "Removed.");
  }

  function deleteAll() {
    let content = kind === "counter" ? "its number" : `all its ${noun}s`;
    const body = () => h("p", "This deletes ", h("bdi.mono", escapedKey), ` with ${content}.`);
    const run = async () => (await namespace().delete(key), deleted(), "Deleted.");
    const form = ask({ title: `Delete the ${kind}?`, action: `Delete the ${kind}`, danger: true, confirm: kind !== "counter" && escapedKey, body, run });
    if (kind === "counter") return;
    const size = kind === "set" ? namespace().countMembers(key) : namespace().countFields(key);
    size.then((size) => ((content = counted(size, noun)), redraw()), (error) => form.fail(error));
  }

  function row(entry) {
    const shown = excerpt(entry.name);
    const actions = [kind === "map" && action("Edit", `Edit ${shown}`, () => editField(entry)), action("Remove", `Remove ${shown}`, () => remove(entry.name))];
    return [shown, h("bdi.mono", shown), ...(kind === "map" ? [h("bdi.mono", excerpt(entry.value))] : []), actions];
  }

  function elements({ entries, next, trail }) {
    const columns = [...(kind === "map" ? [["Field"], ["Value"]] : [["Member"]]), ["Actions", "actions"]];
    const turn = (text, to) => h("button.small", { "aria-disabled": String(!to), onclick: () => to && ((cursors = to), live.refresh()) }, text);
    const hasPages = Boolean(next) || trail.length > 0;
    return [
      (hasPages || sought !== "" || document.activeElement.matches(".entry [type=search]")) && searchField(`Find a ${noun} by its whole name`, sought, (text) => ((sought = text), live.refresh())),
      hasPages && h("div.heading", turn("Previous", trail.length > 0 && trail.slice(0, -1)), h("span.quiet", `Page ${trail.length + 1}`), turn("Next", next && [...trail, next])),
      entries.length ? h("div.elements", { key: trail.length }, table(`The ${kind}`, columns, entries.map(row), { sortable: !hasPages })) : h("p.quiet", `No ${noun} was found.`),
    ];
  }

  function view() {
    if (!live.value) return waiting(live);
    const button = (text, onclick) => h("button", { onclick }, text);
    const number = kind === "counter" && live.value.entries[0]?.text;
    const edits = kind === "counter" ? [button("Add", addAmount), button("Set", () => setNumber(number))] : button(`New ${noun}`, newElement);
    return [h("div.row", edits, button("Delete", deleteAll)), live.error && waiting(live), kind === "counter" ? h("p.large", number) : elements(live.value)];
  }

  return { kind, view, leave: () => live.stop() };
}
