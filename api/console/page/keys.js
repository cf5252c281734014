// The key browser: a list of folders and keys, narrowed by the text in its field.

import { Live, call } from "./api.js";
import { h, redraw } from "./dom.js";
import { entryPane } from "./entry.js";
import { deleteFolder, downloadFolder, uploadFolder } from "./folder.js";
import { action, address, copyNotice, failure, waiting } from "./parts.js";
import { counted } from "./words.js";

/** The pause in typing after which the list follows, in milliseconds. */
const TYPING = 120;
/** The pause between two searches, which read many keys. */
const SEARCHES = 15_000;

const folderOf = (prefix) => prefix.slice(0, prefix.lastIndexOf("/") + 1);

/** Fetches some pages of a listing. */
async function listing(argument, pages) {
  const all = await call("keys", argument);
  while (all.next && --pages > 0) {
    const { lines, next } = await call("keys", { ...argument, from: all.next });
    Object.assign(all, { lines: [...all.lines, ...lines], next });
  }
  return { ...all, argument };
}

export function keysPage({ name, prefix = "", key }) {
  let [pages, searched, isFirst, timer, entry] = [1, 1, !prefix && !key, null, null];
  let showsDeleted = false;
  let descending = false;
  const link = (to) => address("keys", { name, prefix, key, ...to });
  const list = new Live(2000, async () => {
    const found = await listing({ namespace: name, prefix, descending }, pages);
    // A user with one readable prefix begins there.
    const start = isFirst && found.readable?.length === 1 && found.readable[0].prefix;
    isFirst = false;
    if (start) location.replace(link({ prefix: start }));
    return found;
  });

  // The keys that have the typed text further on. With a slash, it may also begin in another folder.
  const search = new Live(SEARCHES, async () => {
    const [typed, folder] = [prefix, folderOf(prefix)];
    const asked = typed === folder ? [] : [...new Set([folder, ""])].map((within) => ({ namespace: name, prefix: within, containing: typed.slice(within.length) }));
    const found = await Promise.all(asked.map((argument) => listing(argument, searched)));
    const lines = new Map(found.flatMap(({ lines }) => lines).filter((line) => !line.key.startsWith(typed)).map((line) => [line.kind + line.key, line]));
    return { typed, lines: [...lines.values()], next: found.some(({ next }) => next), argument: { prefix: "", containing: typed } };
  });
  const deleted = new Live(SEARCHES, async () => showsDeleted && { prefix, ...(await call("deleted", { namespace: name, key: prefix, is_prefix: true })) });
  const refresh = () => [list, search, deleted].forEach((live) => live.refresh());

  function narrow(text, delay) {
    [prefix, pages, searched, isFirst] = [text, 1, 1, false];
    clearTimeout(timer);
    timer = setTimeout(refresh, delay);
  }

  function openEntry(next, isNew) {
    entry?.leave();
    key = next;
    entry = key || isNew ? entryPane(name, key, prefix, changed) : null;
  }

  /** Follows a change in the pane. `next` is the key that it shows from now on. */
  function changed(next) {
    refresh();
    if (next === key && next) return;
    openEntry(next);
    history.replaceState(null, "", link({}));
    redraw(next ? "#entry" : "#prefix");
  }

  function follow({ prefix: text = "", key: next }) {
    const [moves, opens] = [text !== prefix, next !== key];
    if (moves) narrow(text, 0);
    if (opens) openEntry(next);
    redraw(opens && next ? "#entry" : "#prefix");
  }

  function oninput({ target }) {
    narrow(target.value, TYPING);
    history.replaceState(null, "", link({}));
    redraw();
  }

  /** Moves between the field and the lines with the arrow keys. */
  function onkeydown(event) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const stops = [...event.currentTarget.querySelectorAll("#prefix, .keys a")];
    stops[stops.indexOf(document.activeElement) + step]?.focus();
  }

  function lines(label, { lines, argument, next }, more) {
    const skipped = folderOf(argument.prefix).length;
    const line = ({ key: its, kind }) => {
      const href = link(kind === "folder" ? { prefix: its } : { key: its });
      const marks = { class: kind, href, "aria-current": kind !== "folder" && its === key && "true" };
      return h("li", { key: kind + its }, h("a", marks, h("bdi", its.slice(skipped) || its), kind !== "value" && h("span.quiet", kind)));
    };
    return [
      lines.length > 0 && h("ul.keys", { key: label, "aria-label": label }, lines.map(line)),
      next && h("button.small", { key: label, onclick: more }, argument.containing ? "Search further" : "Show more"),
    ];
  }

  function path() {
    const parts = folderOf(prefix).match(/\/?[^/]*\//g) ?? [];
    const crumb = (part, at) => h("a", { href: link({ prefix: parts.slice(0, at + 1).join("") }) }, h("bdi", part));
    return h("nav.path", { "aria-label": "Folders" }, h("a", { href: link({ prefix: "" }) }, "All keys"), parts.map(crumb));
  }

  function deletedKeys() {
    const found = deleted.value?.prefix === prefix && !deleted.error && deleted.value;
    const shown = found && { lines: found.lines.map(({ key }) => ({ key, kind: "deleted" })), argument: { prefix: "" } };
    return [
      h("h2.minor", "Deleted keys"),
      shown ? lines("Deleted keys", shown) : waiting(deleted),
      found && (found.is_part || found.lines.length === 0) && h("p.quiet", found.is_part ? "These are the latest ones." : "The history has none here."),
    ];
  }

  function otherMatches() {
    if (prefix === folderOf(prefix)) return null;
    const found = search.value?.typed === prefix && search.value;
    if (search.error || !found) return failure(search.error) || h("p.quiet", "Searching…");
    return (found.lines.length > 0 || found.next) && [h("h2.minor", "Further on in the key"), lines("Other matches", found, () => (searched++, search.refresh()))];
  }

  function tools({ row, details }) {
    const folder = folderOf(prefix);
    const what = folder ? "folder" : "all keys";
    const turn = () => (([descending, pages] = [!descending, 1]), list.refresh(), redraw());
    const leave = () => (location.hash = link({ prefix: folderOf(folder.slice(0, -1)), key: undefined }));
    return h(
      "div.row.toolbar",
      h("button.small", { key: "order", onclick: turn, title: "Reverse the order" }, descending ? "Z to A" : "A to Z"),
      row.mode === "strong" && Boolean(details.history?.kept) &&
        h("button.small", { key: "deleted", "aria-pressed": String(showsDeleted), onclick: () => ((showsDeleted = !showsDeleted), deleted.refresh(), redraw()) }, "Deleted keys"),
      // These act on the whole folder, which a filtered list would hide.
      folder === prefix && [
        action("Download", `Download ${what}`, () => downloadFolder(name, folder)),
        action("Upload", "Upload keys", () => uploadFolder(name, folder, refresh)),
        folder !== "" && action("Delete folder", null, () => deleteFolder(name, folder, leave)),
      ],
    );
  }

  function view(namespace, { deferred }) {
    // The list of another text would look like the answer to this one.
    const found = list.value?.argument.prefix === prefix ? list.value : null;
    const start = ({ words, prefix }) => h("li", h("a", { href: link({ prefix }) }, words));
    const field = { id: "prefix", type: "search", value: prefix, oninput, placeholder: "Filter keys", "aria-label": "Filter keys" };
    const browser = h(
      "section.card.browser",
      { "aria-label": "Keys", onkeydown },
      h(
        "div.row",
        h("input.mono", { ...field, autocomplete: "off", autocapitalize: "none", spellcheck: "false" }),
        h("button", { onclick: () => (openEntry(undefined, true), redraw("#new-key")) }, "New key"),
      ),
      path(),
      tools(namespace),
      found?.is_copy && namespace.row.mode === "strong" && copyNotice(),
      (list.error || !found) && waiting(list),
      found && lines("Keys and folders", found, () => (pages++, list.refresh())),
      found && !list.error && h("p", { key: "found", role: "status", class: found.lines.length ? "unseen" : "quiet" }, found.lines.length ? counted(found.lines.length, "line") : empty(found)),
      otherMatches(),
      showsDeleted && deletedKeys(),
      found?.readable && [h("h2.minor", "You may read"), h("ul.lines", found.readable.map(start), found.readable.length === 0 && h("li", "no key"))],
    );
    const waits = namespace.row.mode === "strong" && deferred[name]?.waiting > 0 && h("p.notice.warning", `These values lack ${counted(deferred[name].waiting, "waiting write")}.`);
    return [waits, h("div.panes", browser, entry ? entry.view(namespace) : h("section.card.blank.wide", h("p.quiet", "Choose a key to see its value and its history.")))];
  }

  const empty = ({ argument }) => (argument.prefix ? "No key begins with this." : "There are no keys yet.");

  openEntry(key);
  return { view, follow, leave: () => (clearTimeout(timer), [list, search, deleted].forEach((live) => live.stop()), entry?.leave()) };
}
