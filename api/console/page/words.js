// Numbers, times and JSON for people.

export const NONE = "–";

export const count = (number) => (number == null ? NONE : (Math.round(number) || 0).toLocaleString("en"));

export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Only a plain first word gets a capital: a name or an address must stay as it is. */
export const sentence = (text) => text.replace(/^[a-z](?=[a-z]*(?:[ ,]|$))/, (first) => first.toUpperCase()) + (/[.…]$/.test(text) ? "" : ".");

/** "a", "a and b", "a, b and c", or the first ones and "7 more". */
export function list(items, most = 3) {
  const shown = items.length > most + 1 ? [...items.slice(0, most), `${count(items.length - most)} more`] : items;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}

export const nodes = (ids) => `${ids.length === 1 ? "node" : "nodes"} ${list(ids, 9)}`;

function scaled(number, units) {
  if (number == null) return NONE;
  const [unit, factor] = units.findLast(([, factor]) => number >= factor) ?? units[0];
  const value = number / factor;
  return `${value < 10 ? +value.toFixed(1) : count(value)} ${unit}`;
}

export const size = (bytes) => scaled(bytes, ["B", "KiB", "MiB", "GiB", "TiB"].map((unit, power) => [unit, 1024 ** power]));

export const span = (ms) => scaled(ms, [["ms", 1], ["s", 1000], ["min", 60_000], ["h", 3_600_000], ["d", 86_400_000]]);

export const moment = (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" });

export function isJson(text) {
  try {
    return /^\s*[[{]/.test(text) && JSON.parse(text) !== undefined;
  } catch {
    return false;
  }
}

/** Indents JSON, as pairs of a kind and a text. It never converts a token, so large numbers keep their digits. */
export function indented(json) {
  const tokens = json.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s[\]{},:"]+/g);
  let depth = 0;
  const line = () => "\n" + "  ".repeat(Math.min(depth, 40));
  return tokens.map((token, at) => {
    if (token === "{" || token === "[") return depth++, [null, token + line()];
    if (token === "}" || token === "]") return depth--, [null, line() + token];
    if (token === ",") return [null, token + line()];
    if (token === ":") return [null, ": "];
    if (token[0] === '"') return [tokens[at + 1] === ":" ? "name" : "string", token];
    return [/^[[{]/.test(token) ? null : "number", token];
  });
}
