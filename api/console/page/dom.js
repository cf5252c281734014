// Draws the page from its state. Only differences are applied, so the focus and selections survive each update.
// Strings always become text nodes: nothing here can turn them into markup.

const SVG = new Set(["svg", "rect", "line", "path", "text"]);

/** Describes an element. `tag` may end with classes, as in "p.quiet". */
export function h(tag, attributes, ...children) {
  const [name, ...classes] = tag.split(".");
  if (attributes?.constructor !== Object || attributes.isElement) {
    children.unshift(attributes);
    attributes = {};
  }
  const all = { ...attributes, class: [...classes, attributes.class].filter(Boolean).join(" ") || null };
  const shown = children.flat(Infinity).filter((child) => child != null && child !== false);
  return { isElement: true, name, attributes: all, children: shown };
}

/** Makes the children of `parent` match their descriptions. An element with a `key` keeps its identity when it moves. */
export function patch(parent, children) {
  const identity = (child) => (child.isElement ? `${child.name} ${child.attributes.key ?? child.attributes.class}` : "");
  const unused = Map.groupBy(parent.childNodes, (node) => node.identity);
  const nodes = children.map((child) => unused.get(identity(child))?.shift() ?? create(child));
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  children.forEach((child, at) => {
    const node = Object.assign(nodes[at], { identity: identity(child) });
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    if (child.isElement) update(node, child);
    else if (node.data !== String(child)) node.data = child;
  });
}

function create(child) {
  if (!child.isElement) return document.createTextNode("");
  return SVG.has(child.name) ? document.createElementNS("http://www.w3.org/2000/svg", child.name) : document.createElement(child.name);
}

function update(node, { attributes, children }) {
  const before = node.described ?? {};
  for (const name of Object.keys({ ...before, ...attributes })) {
    const value = attributes[name];
    if (name === "value" && node.matches("input, textarea")) {
      if (node.value !== value) node.value = value;
    } else if (name.startsWith("on") || name === "checked") node[name] = value ?? null;
    else if (name === "key" || value === before[name]) continue;
    else if (value == null || value === false) node.removeAttribute(name);
    else node.setAttribute(name, value === true ? "" : value);
  }
  node.described = attributes;
  patch(node, children);
}

let page = () => [];
let wanted = null;

/** Sets the function that describes the whole page. */
export function show(describe) {
  page = describe;
  redraw();
}

/** Draws the page again. `focus` selects the element that gets the focus as soon as it exists. */
export function redraw(focus) {
  wanted = focus ?? wanted;
  const focused = document.activeElement;
  const around = focused.closest("section");
  patch(document.getElementById("app"), h("div", page()).children);
  // If the control with the focus has gone, the keyboard continues near it, and not at the top of the page.
  if (!focused.isConnected && document.activeElement === document.body) {
    const near = around?.isConnected ? around : document.querySelector("h1");
    if (near) Object.assign(near, { tabIndex: -1 }).focus({ preventScroll: true });
  }
  const target = wanted && document.querySelector(wanted);
  if (target) {
    wanted = null;
    target.focus();
  }
}

let fading = null;

/** Tells a screen reader of a result, and shows it for some seconds unless it `isOnPage`. */
export function say(text, { isOnPage = false } = {}) {
  const said = Object.assign(document.getElementById("said"), { textContent: text, className: isOnPage ? "unseen" : "toast" });
  clearTimeout(fading);
  fading = setTimeout(() => Object.assign(said, { textContent: "", className: "unseen" }), 2000 + 80 * text.length);
}
