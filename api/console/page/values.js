// Reads and changes one key through the HTTP API. The page has keys and binary values as escaped text, like `duet`.

/** @import { Data, Entry, Namespace } from "../../../client/javascript/src/index.js" */

/** Longer values are cut, and cannot be edited. Earlier values are cut sooner, and elements much sooner. */
const [VALUE_BYTES, PAST_BYTES, ELEMENT_BYTES] = [2 << 20, 64 << 10, 500];
/** The earlier values of one step back, and the elements of a typed value that are shown. */
const [VERSIONS, ELEMENTS] = [20, 200];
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

/** @param {string} text */
function unescaped(text) {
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
 * Returns the value of a key of any type.
 * @param {Namespace} namespace
 * @param {string} name
 * @param {{ entry?: Entry } | null} last The result of the last call.
 */
export async function read(namespace, name, last) {
  const key = unescaped(name);
  const entry = await namespace.get(key, { known: last?.entry });
  if (entry) return entry === last?.entry ? last : shown(entry, VALUE_BYTES);
  const found = [];
  try {
    for await (const element of namespace.elements({ key, page: ELEMENTS + 1 })) if (found.push(element) > ELEMENTS) break;
  } catch (/** @type {any} */ error) {
    if (error.code !== "needs_upgrade") throw error;
  }
  const elements = found.slice(0, ELEMENTS).map(({ name = "", value }) => [name, value].map(excerpt));
  return { kind: found[0]?.type ?? "absent", elements, more: found.length > ELEMENTS, expiresMs: found[0]?.expiresMs };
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
 * Changes a key if it still has the version that the user has seen. The key keeps its lifetime or its lease.
 * @param {Namespace} namespace
 * @param {{ key: string, version?: string, text: string | null, escaped: boolean }} edit Without a text, the key is deleted.
 * @returns {Promise<boolean>} Whether it had that version.
 */
export async function change(namespace, { key: name, version, text, escaped }) {
  const key = unescaped(name);
  const isUnchanged = async () => (await namespace.get(key))?.version === version;
  /** @param {{ ifVersion?: string, ifAbsent?: boolean }} condition */
  const write = (condition) =>
    text === null ? namespace.delete(key, condition) : namespace.put(key, escaped ? unescaped(text) : text, { ...condition, ttl: version ? "keep" : undefined });
  if (text === null && !version) return isUnchanged();
  try {
    await write(version ? { ifVersion: version } : { ifAbsent: true });
  } catch (/** @type {any} */ error) {
    if (error.code !== "unsupported" && error.code !== "compare_failed") throw error;
    // An eventual namespace has no atomic comparison. This one notices all changes that the member knows.
    if (error.code === "compare_failed" || !(await isUnchanged())) return false;
    await write({});
  }
  return true;
}
