// Reads and changes one key through the HTTP API. The page has keys and binary values as escaped text, like `duet`.

/** @import { Data, Entry, Namespace } from "../../../client/javascript/src/index.js" */

/** Longer values are cut, and cannot be edited. Earlier values are cut sooner, and elements much sooner. */
const [VALUE_BYTES, PAST_BYTES, ELEMENT_BYTES] = [2 << 20, 64 << 10, 500];
/** The earlier values of one step back. */
const VERSIONS = 20;
/** The version of a value that a site has not brought to its centre yet. */
export const NO_VERSION = "0-0.0-0";
/** @type {Record<string, string>} */
const ESCAPES = { "\\": "\\\\", "\t": "\\t", "\n": "\\n", "\r": "\\r" };

/** @type {(data: Data) => Uint8Array} */
const bytesOf = (data) => (typeof data === "string" ? new TextEncoder().encode(data) : data);

/** @type {(data: Data) => string} */
const hex = (data) => Array.from(bytesOf(data), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");

/**
 * Returns the first bytes of a value as text. A browser would change line ends and hide control characters, so they are escaped.
 * @param {Uint8Array} value
 * @param {number} most
 * @param {boolean} [inOneLine]
 */
function readable(value, most, inOneLine) {
  const part = value.subarray(0, most);
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(part, { stream: value.length > most });
    if (!inOneLine && !/[^\P{Cc}\n\t]|\ufeff/u.test(text)) return { text, escaped: false };
    return { text: text.replace(/[\p{Cc}\ufeff\\]/gu, (c) => ESCAPES[c] ?? hex(c)), escaped: true };
  } catch {
    const ascii = Array.from(part, (byte) => String.fromCharCode(byte)).join("");
    return { text: ascii.replace(/[^ -~]|\\/g, (c) => ESCAPES[c] ?? hex(Uint8Array.of(c.charCodeAt(0)))), escaped: true };
  }
}

/** @type {(data: Data) => string} */
export const excerpt = (data) => readable(bytesOf(data), ELEMENT_BYTES, true).text + (bytesOf(data).length > ELEMENT_BYTES ? "…" : "");

/** @param {Data} data */
export const comparable = (data) => ({ ...readable(bytesOf(data), PAST_BYTES), cut: bytesOf(data).length > PAST_BYTES });

/** @type {(one?: Data | null, other?: Data | null) => boolean} */
export function isSame(one, other) {
  if (one == null || other == null) return one == null && other == null;
  const [first, second] = [bytesOf(one), bytesOf(other)];
  return first.length === second.length && first.every((byte, at) => byte === second[at]);
}

/** @type {(one?: Entry | null, other?: Entry | null) => boolean} */
export const isSameEntry = (one, other) => one?.version === other?.version && (one?.version !== NO_VERSION || isSame(one.value, other?.value));

/** @param {Uint8Array} value */
export const editable = (value) => readable(value, Infinity);

/** @param {string} text */
export function wholeNumber(text) {
  if (/^\s*[+-]?\d{1,19}\s*$/.test(text) && BigInt.asIntN(64, BigInt(text)) === BigInt(text)) return BigInt(text);
  throw new Error("a counter takes a whole number of up to 64 bits, such as 5 or -2");
}

/** @param {string} text */
export function unescaped(text) {
  const parts = text.split(/(\\x[\da-fA-F]{2}|\\.?)/).flatMap((part, at) => {
    if (at % 2 && part.length === 4) return parseInt(part.slice(2), 16);
    const plain = at % 2 ? Object.keys(ESCAPES).find((c) => ESCAPES[c] === part) : part;
    if (plain === undefined) throw new Error(`${part} is not a valid escape; use \\\\, \\t, \\n, \\r or \\xNN`);
    return [...bytesOf(plain)];
  });
  return Uint8Array.from(parts);
}

/**
 * @param {Entry} entry
 * @param {number} most
 */
function shown(entry, most) {
  const bytes = entry.value.length;
  return { ...entry, ...readable(entry.value, most), kind: "value", entry, bytes, cut: bytes > most, revision: entry.revision?.toString() };
}

/**
 * Returns the value of a plain key, and the `types` of its other values. Two replicas may have given it several.
 * @param {Namespace} namespace
 * @param {string} name
 * @param {{ entry?: Entry } | null} last The result of the last call.
 */
export async function read(namespace, name, last) {
  const key = unescaped(name);
  const [entry, lines] = await Promise.all([
    namespace.get(key, { known: last?.entry }),
    Array.fromAsync(namespace.scan({ from: key, to: Uint8Array.of(...key, 0), keysOnly: true })),
  ]);
  const typed = lines.filter(({ type }) => type);
  const others = { types: typed.map(({ type }) => type), isCopy: namespace.age > 0 };
  if (entry) return { ...(entry === last?.entry ? last : shown(entry, VALUE_BYTES)), ...others };
  return { kind: typed[0]?.type ?? "absent", expiresMs: typed[0]?.expiresMs, ...others };
}

/**
 * Returns the value that a key had at a revision.
 * @param {Namespace} namespace
 * @param {string} name
 * @param {bigint} revision
 */
export async function lastValue(namespace, name, revision) {
  const entry = await namespace.get(unescaped(name), { revision });
  return entry && shown(entry, PAST_BYTES);
}

/**
 * Returns more and more of a key's values, and why they end: at its creation, at the end of the history, or not yet.
 * @param {Namespace} namespace
 * @param {string} name
 */
export async function* earlier(namespace, name) {
  const history = namespace.history(unescaped(name));
  for (const versions = []; ; ) {
    const { done, value } = await history.next();
    if (done) return { versions, end: value ? "compacted" : "created" };
    if (versions.length > 0 && versions.length % VERSIONS === 0) yield { versions: [...versions], end: "more" };
    versions.push(shown(value, PAST_BYTES));
  }
}

/**
 * @typedef {object} Edit
 * @property {string} key
 * @property {Entry} [base] The value that the user has seen.
 * @property {string | null} text Without a text, the key is deleted.
 * @property {boolean} escaped
 * @property {Uint8Array} [content] Replaces the text.
 * @property {number} [ttl] For a key without a value.
 */

/** @type {(edit: Edit) => Data | null} */
const valueOf = ({ text, escaped, content }) => (text === null ? null : (content ?? (escaped ? unescaped(text) : text)));

/**
 * Changes a key if it is still as the user has seen it. The key keeps its expiry or its lease.
 * @param {Namespace} namespace
 * @param {Edit} edit
 * @returns {Promise<boolean>} Whether it was unchanged.
 */
export async function change(namespace, edit) {
  const [key, value, { base, ttl }] = [unescaped(edit.key), valueOf(edit), edit];
  if (value === null && !base) return (await namespace.get(key)) === null;
  if (base?.version === NO_VERSION) {
    const left = base.expiresMs && Math.max(1, base.expiresMs - Date.now());
    return (await namespace.transaction([{ value: { key, is: base.value } }], [value === null ? { delete: { key } } : { put: { key, value, ttl: left } }])).held;
  }
  try {
    if (value === null) await namespace.delete(key, { ifVersion: base?.version });
    else await namespace.put(key, value, base ? { ifVersion: base.version, ttl: "keep" } : { ifAbsent: true, ttl });
  } catch (/** @type {any} */ error) {
    if (error.code !== "compare_failed") throw error;
    return false;
  }
  return true;
}

/**
 * Returns whether a key has the result of an edit.
 * @param {Namespace} namespace
 * @param {Edit} edit
 */
export async function isWritten(namespace, edit) {
  return isSame((await namespace.get(unescaped(edit.key)))?.value, valueOf(edit));
}

/**
 * Creates a counter, a set or a map with its first element.
 * @param {Namespace} namespace
 * @param {{ key: string, kind: string, element?: string, text: string }} draft
 * @returns {Promise<boolean>} Whether the key was free.
 */
export async function createTyped(namespace, { key: name, kind, element = "", text }) {
  const [key, found] = [unescaped(name), await read(namespace, name, null)];
  if (!("kind" in found) || found.kind !== "absent") return false;
  if (kind === "counter") return replaceNumber(namespace, key, 0n, wholeNumber(element));
  return addElement(namespace, key, kind, element, text);
}

/**
 * Sets a counter if it still has the number that the user has seen.
 * @param {Namespace} namespace
 * @param {string | Uint8Array} key
 * @param {bigint} seen
 * @param {bigint} number
 * @returns {Promise<boolean>} Whether it had that number.
 */
export async function replaceNumber(namespace, key, seen, number) {
  const bound = { key, number: seen };
  return (await namespace.transaction([{ at_least: bound }, { at_most: bound }], [{ set_counter: { key, number } }])).held;
}

/**
 * Adds a member to a set, or a field to a map.
 * @param {Namespace} namespace
 * @param {string | Uint8Array} key
 * @param {string} kind
 * @param {string} name
 * @param {string} value
 * @returns {Promise<boolean>} Whether it was new.
 */
export async function addElement(namespace, key, kind, name, value) {
  const added =
    kind === "set"
      ? namespace.transaction([{ lacks_member: { key, member: name } }], [{ add_member: { key, member: name } }])
      : namespace.transaction([{ lacks_field: { key, field: name } }], [{ set_field: { key, field: name, value } }]);
  return (await added).held;
}
