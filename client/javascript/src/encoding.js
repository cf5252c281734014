// Keys and values in URLs, JSON and headers.

/// <reference lib="esnext.typedarrays" />

/** @typedef {string | Uint8Array} Data A key or a value. A string stands for its UTF-8. */
/** @typedef {string | { base64: string }} Text */
/** @typedef {Record<string, Data | number | bigint | boolean | null | undefined>} Query */
/**
 * @typedef {object} Row
 * @property {Text | Data} [key]
 * @property {"counter" | "set" | "map" | "folder"} [type]
 * @property {Text} [member]
 * @property {Text} [field]
 * @property {Text | Data} [value]
 * @property {Text} [previous]
 * @property {string} [version]
 * @property {string} [revision]
 * @property {string} [lease]
 * @property {number} [writes]
 * @property {number} [written_ms]
 * @property {number} [expires_ms]
 * @property {boolean} [expired]
 */

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder("utf-8", { ignoreBOM: true });
/** The characters that a query has as they are. */
const UNESCAPED = /^[\w./~-]*$/;
/** The form of each byte in a query. */
const IN_QUERY = Array.from({ length: 256 }, (_, byte) => {
  const character = String.fromCharCode(byte);
  return UNESCAPED.test(character) ? character : `%${byte.toString(16).padStart(2, "0")}`;
});

/** A plain key, a counter, a member of a set, a field of a map, or a folder of a list. */
export class Entry {
  /** @param {Row} row */
  constructor(row) {
    const name = row.member ?? row.field;
    /** The key: a string, unless it is not UTF-8. */
    this.key = data(row.key ?? "");
    /** A plain key has no type. */
    this.type = row.type;
    /** The member, or the name of the field. */
    this.name = name === undefined ? undefined : data(name);
    this.value = bytes(data(row.value ?? ""));
    /** In a watch with `previous`, the value before the change. */
    this.previous = row.previous === undefined ? undefined : bytes(data(row.previous));
    /** The text for `ifVersion`. */
    this.version = row.version ?? "";
    this.revision = row.revision === undefined ? undefined : BigInt(row.revision);
    this.lease = row.lease;
    /** With a history, the number of writes since the key was created. */
    this.writes = row.writes;
    /** The time of the write and the end of the value, in milliseconds since 1970. */
    this.writtenMs = row.written_ms;
    this.expiresMs = row.expires_ms;
    /** In a watch, whether a plain key was deleted because its TTL or its lease has ended. */
    this.expired = row.expired ?? false;
  }

  /** The value as UTF-8. */
  get text() {
    return text(this.value);
  }

  /**
   * Parses the value as JSON.
   * @returns {any}
   */
  json() {
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(this.value));
  }
}

/**
 * Reads an answer whose body is JSON, or empty.
 * @param {{ body: Uint8Array }} answer
 * @returns {any}
 */
export const documentOf = ({ body }) => (body.length ? JSON.parse(text(body)) : null);

/** @param {{ headers: Pick<Headers, "get"> }} answer */
export const versionOf = ({ headers }) => headers.get("etag")?.split('"')[1] ?? "";

/**
 * Reads an answer whose body is the value.
 * @param {Data} key
 * @param {{ headers: Pick<Headers, "get">, body: Uint8Array }} answer
 */
export function entryOf(key, answer) {
  const { headers } = answer;
  return new Entry({
    key,
    value: answer.body,
    version: versionOf(answer),
    revision: headers.get("duet-revision") ?? undefined,
    lease: headers.get("duet-lease") ?? undefined,
    writes: Number(headers.get("duet-writes")) || undefined,
    written_ms: Number(headers.get("duet-written-ms")) || undefined,
    expires_ms: Number(headers.get("duet-expires-ms")) || undefined,
  });
}

/** @typedef {{ entry: Entry, deleted: boolean, truncated: boolean, node: number }} ConflictWrite */
/** @typedef {{ id: string, key: Data, cause: "concurrent" | "late" | "two_types" | "restore", loser: ConflictWrite, winner: ConflictWrite }} Conflict */

/**
 * Reads two writes of one key, of which neither had seen the other.
 * @param {Pick<Conflict, "id" | "cause"> & { key: Text } & Record<"loser" | "winner", Row & { node: number, truncated: boolean }>} found
 * @returns {Conflict}
 */
export function conflictOf({ id, key, cause, ...sides }) {
  const [loser, winner] = [sides.loser, sides.winner].map(({ node, truncated, ...row }) => {
    return { entry: new Entry(row), deleted: row.value === undefined && !row.type, truncated, node };
  });
  return { id, key: data(key), cause, loser, winner };
}

/** @type {(value: Data) => Uint8Array} */
export const bytes = (value) => {
  if (typeof value === "string") return ENCODER.encode(value);
  if (value instanceof Uint8Array) return value;
  throw new TypeError("a key or a value must be a string or a Uint8Array");
};

/** @type {(value: Uint8Array) => string} */
export const text = (value) => DECODER.decode(value);

/**
 * Returns a string with one character for each byte. Such strings compare and sort as keys do.
 * @param {Data} value
 */
export function toByteString(value) {
  if (typeof value === "string" && /^[ -~]*$/.test(value)) return value;
  return Array.from(bytes(value), (byte) => String.fromCharCode(byte)).join("");
}

/** @type {(value: Text | Data) => Data} */
export const data = (value) => (typeof value === "object" && "base64" in value ? Uint8Array.fromBase64(value.base64) : value);

/** @type {(time: number | string | undefined) => string | undefined} */
export const span = (time) => (typeof time === "number" ? `${Math.ceil(time)}ms` : time);

/** @param {Query} query */
export function encodeQuery(query) {
  const pairs = [];
  for (const name in query) {
    const value = query[name];
    if (value !== undefined && value !== null) pairs.push(`${name}=${escaped(typeof value === "object" ? value : String(value))}`);
  }
  return pairs.join("&");
}

/** @param {Data} value */
function escaped(value) {
  if (typeof value === "string" && UNESCAPED.test(value)) return value;
  return bytes(value).reduce((done, byte) => done + IN_QUERY[byte], "");
}

/** @param {unknown} document */
export function encodeJson(document) {
  return JSON.stringify(document, function (name, value) {
    // `value` is already the result of `toJSON`, which a Buffer has.
    const original = this[name];
    if (original instanceof Uint8Array) return { base64: original.toBase64() };
    if (typeof value === "bigint") return String(value);
    return name === "ttl" ? span(value) : refuseLoss(value);
  });
}

/**
 * Returns the text of a JSON value that a program stores.
 * @param {unknown} value
 */
export function encodeValue(value) {
  const encoded = JSON.stringify(value, (_, part) => refuseLoss(part));
  if (encoded === undefined) throw new TypeError("JSON cannot hold undefined; use null");
  return encoded;
}

/**
 * Refuses a value that `JSON.stringify` would silently turn into another one, such as NaN into null, or a Map into {}.
 * @param {unknown} value
 */
function refuseLoss(value) {
  const type = typeOf(value);
  if (type === "Number" && !Number.isFinite(value)) throw new TypeError(`JSON cannot hold ${value}`);
  if (["Object", "Array", "String", "Number", "Boolean", "Null", "Undefined"].includes(type)) return value;
  throw new TypeError(`JSON cannot hold a value of the type ${type}; convert it first`);
}

/**
 * Returns a name such as `Object`, `Map` or `Null`.
 * @param {unknown} value
 */
export const typeOf = (value) => Object.prototype.toString.call(value).slice("[object ".length, -1);
