// The frame of all pages: the entrance, the first line, and the choice of the page.

import { Live, call, duet, entrance, hasToken, keepToken } from "./api.js";
import { auditPage } from "./audit.js";
import { overviewPage } from "./cluster.js";
import { closeDialog, dialog } from "./dialog.js";
import { h, redraw, show } from "./dom.js";
import { keysPage } from "./keys.js";
import { namespacePage, withNamespace } from "./namespace.js";
import { nodePage, nodesPage } from "./nodes.js";
import { permissionsPage } from "./permissions.js";
import { quotasPage } from "./quotas.js";
import { address, failure, heading, waiting } from "./parts.js";
import { conflictsPage } from "./conflicts.js";
import { deferredPage } from "./deferred.js";
import { sitesPage } from "./sites.js";
import { switchPage } from "./switch.js";
import { sentence } from "./words.js";

// A page is a function that returns `view(state)`, and maybe `follow(parameters)` and `leave()`.
const PAGES = {
  "": overviewPage,
  nodes: nodesPage,
  node: nodePage,
  sites: sitesPage,
  permissions: permissionsPage,
  quotas: quotasPage,
  audit: auditPage,
  namespace: withNamespace(namespacePage),
  keys: withNamespace(keysPage),
  switch: withNamespace(switchPage),
  conflicts: withNamespace(conflictsPage),
  deferred: withNamespace(deferredPage),
};

const SECTIONS = [["", "Namespaces"], ["nodes", "Nodes"], ["sites", "Sites"], ["permissions", "Permissions"], ["quotas", "Quotas"], ["audit", "Audit"]];

/** The pages that only describe the cluster's state, and the milliseconds without news after which they would mislead. */
const STATE_PAGES = ["", "nodes", "node", "namespace", "switch"];
const STALE = 3000;

let open = {};
let cluster = null;

function route() {
  closeDialog();
  const token = location.hash.match(/^#token=(\w+)$/)?.[1];
  if (token) {
    keepToken(token);
    history.replaceState(null, "", "#/");
  }
  const [path, query] = location.hash.slice(2).split("?");
  const parameters = Object.fromEntries(new URLSearchParams(query));
  const [kind, name] = [Object.hasOwn(PAGES, path) ? path : "", parameters.name];
  if (open.kind === kind && open.name === name && open.id === parameters.id && !token) return open.page.follow?.(parameters);
  const isFirst = !open.page;
  open.page?.leave?.();
  open = { kind, name, id: parameters.id, page: PAGES[kind](parameters, () => cluster.value, kind) };
  cluster ??= new Live(1000, () => call("state", { namespace: open.name }));
  if (isFirst) return;
  cluster.refresh();
  scrollTo(0, 0);
  redraw("h1");
}

/** Says who is affected now. */
function firstLine({ value, error, at }) {
  const line = (level, text, link) => {
    document.title = `${level === "good" ? "" : "⚠ "}${[open.name, value?.cluster, "Duet"].filter(Boolean).join(" · ")}`;
    return h("div", { key: "first", class: `first ${level}` }, h("p", { role: "status" }, h(`span.state.${level}`, text), link));
  };
  if (error) return line("bad", `${at ? `No news since ${new Date(at).toLocaleTimeString()}. ` : ""}${sentence(error.message)}`);
  if (!value) return null;
  const { level, text } = value.verdict;
  return line(level, text, level !== "good" && open.kind && [" ", h("a", { href: address("") }, "See why, and what helps")]);
}

function toggleTheme() {
  const isDark = getComputedStyle(document.documentElement).colorScheme === "dark";
  localStorage.theme = document.documentElement.dataset.theme = isDark ? "light" : "dark";
}

function logOut() {
  keepToken(null);
  location.reload();
}

function header(state) {
  const section = open.kind === "node" ? "nodes" : open.name ? "" : open.kind;
  const link = ([kind, text]) => h("a", { href: address(kind), "aria-current": kind === section && "page" }, text);
  return h(
    "header",
    h("button.skip", { onclick: () => redraw("h1") }, "Skip to the content"),
    h("span.brand", h("img", { src: "icon.svg", alt: "", width: 26, height: 26 }), "Duet", state && h("span.cluster", state.cluster)),
    state && h("nav", { "aria-label": "Cluster" }, SECTIONS.map(link)),
    h(
      "span.tools",
      state?.me && h("span.quiet.wide", state.me.user),
      h("button.small.theme", { onclick: toggleTheme, "aria-label": "Change between light and dark", title: "Light or dark" }),
      state && hasToken() && h("button.small", { onclick: logOut }, "Log out"),
    ),
  );
}

let refusal = null;

async function logIn(event) {
  event.preventDefault();
  try {
    keepToken((await duet.request("POST", "/v1/login", Object.fromEntries(new FormData(event.target)))).token);
    [refusal, cluster.value, cluster.error] = [null, null, null];
    // The page starts again, so that it shows nothing of an earlier user.
    open.kind = null;
    route();
  } catch (error) {
    refusal = error;
    redraw("[name=password]");
  }
}

function signInPage() {
  if (entrance.needs === "needs_link") {
    const why = ["Open the whole link that ", h("code", "duet web"), " has printed. Each start prints another one."];
    return h("section.card.sign-in", h("h1", "This page needs its link"), h("p", why));
  }
  const field = (label, attributes) => h("label", label, h("input", { required: true, ...attributes }));
  return h(
    "form.card.sign-in",
    { onsubmit: logIn },
    h("h1", "Log in"),
    field("User", { name: "user", autocomplete: "username", autocapitalize: "none", autofocus: true }),
    field("Password", { name: "password", type: "password", autocomplete: "current-password" }),
    failure(refusal),
    h("button.primary", "Log in"),
    h("p.quiet", "A user of one namespace logs in as NAMESPACE/USER."),
  );
}

function frame() {
  if (entrance.needs) return [header(null), h("main", signInPage())];
  const state = cluster.value;
  return [header(state), firstLine(cluster), h("main", { key: `${open.kind} ${open.name}` }, content()), dialog()];
}

function content() {
  const { value, error, at, failedSince } = cluster;
  if (!value) return waiting(cluster);
  const isStale = error && Date.now() - failedSince > STALE && STATE_PAGES.includes(open.kind);
  return isStale ? [heading("The state is not known"), h("p", `The last answer came at ${new Date(at).toLocaleTimeString()}. The page keeps asking.`)] : open.page.view(value);
}

// A button that deletes may appear under the pointer, so the second click of a double click must not press it.
addEventListener("click", (event) => event.detail > 1 && event.target.closest("dialog button, button.danger") && (event.preventDefault(), event.stopPropagation()), true);

if (localStorage.theme) document.documentElement.dataset.theme = localStorage.theme;
addEventListener("hashchange", route);
route();
show(frame);
