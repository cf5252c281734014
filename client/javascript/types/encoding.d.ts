export type Data = string | Uint8Array;
export type Text = string | {
    base64: string;
};
export type Query = Record<string, Data | number | bigint | boolean | null | undefined>;
export type Row = {
    key?: Text | Data;
    type?: "counter" | "set" | "map" | "folder";
    member?: Text;
    field?: Text;
    value?: Text | Data;
    previous?: Text;
    version?: string;
    revision?: string;
    lease?: string;
    writes?: number;
    written_ms?: number;
    expires_ms?: number;
    expired?: boolean;
};
/** A plain key, a counter, a member of a set, a field of a map, or a folder of a list. */
export declare class Entry {
    /** The key: a string, unless it is not UTF-8. */
    key: Data;
    /** A plain key has no type. */
    type: "counter" | "folder" | "map" | "set" | undefined;
    /** The member, or the name of the field. */
    name: Data | undefined;
    value: Uint8Array<ArrayBufferLike>;
    /** In a watch with `previous`, the value before the change. */
    previous: Uint8Array<ArrayBufferLike> | undefined;
    /** The text for `ifVersion`. */
    version: string;
    revision: bigint | undefined;
    lease: string | undefined;
    /** With a history, the number of writes since the key was created. */
    writes: number | undefined;
    /** The time of the write and the end of the value, in milliseconds since 1970. */
    writtenMs: number | undefined;
    expiresMs: number | undefined;
    /** In a watch, whether a plain key was deleted because its TTL or its lease has ended. */
    expired: boolean;
    /** @param {Row} row */
    constructor(row: Row);
    /** The value as UTF-8. */
    get text(): string;
    /**
     * Parses the value as JSON.
     * @returns {any}
     */
    json(): any;
}
/**
 * Reads an answer whose body is JSON, or empty.
 * @param {{ body: Uint8Array }} answer
 * @returns {any}
 */
export declare const documentOf: ({ body }: {
    body: Uint8Array;
}) => any;
/** @param {{ headers: Pick<Headers, "get"> }} answer */
export declare const versionOf: ({ headers }: {
    headers: Pick<Headers, "get">;
}) => string;
/**
 * Reads an answer whose body is the value.
 * @param {Data} key
 * @param {{ headers: Pick<Headers, "get">, body: Uint8Array }} answer
 */
export declare function entryOf(key: Data, answer: {
    headers: Pick<Headers, "get">;
    body: Uint8Array;
}): Entry;
export type ConflictWrite = {
    entry: Entry;
    deleted: boolean;
    truncated: boolean;
    node: number;
};
export type Conflict = {
    id: string;
    key: Data;
    cause: "concurrent" | "late" | "two_types" | "restore";
    loser: ConflictWrite;
    winner: ConflictWrite;
};
/** @typedef {{ entry: Entry, deleted: boolean, truncated: boolean, node: number }} ConflictWrite */
/** @typedef {{ id: string, key: Data, cause: "concurrent" | "late" | "two_types" | "restore", loser: ConflictWrite, winner: ConflictWrite }} Conflict */
/**
 * Reads two writes of one key, of which neither had seen the other.
 * @param {Pick<Conflict, "id" | "cause"> & { key: Text } & Record<"loser" | "winner", Row & { node: number, truncated: boolean }>} found
 * @returns {Conflict}
 */
export declare function conflictOf({ id, key, cause, ...sides }: Pick<Conflict, "id" | "cause"> & {
    key: Text;
} & Record<"loser" | "winner", Row & {
    node: number;
    truncated: boolean;
}>): Conflict;
/** @type {(value: Data) => Uint8Array} */
export declare const bytes: (value: Data) => Uint8Array;
/** @type {(value: Uint8Array) => string} */
export declare const text: (value: Uint8Array) => string;
/**
 * Returns a string with one character for each byte. Such strings compare and sort as keys do.
 * @param {Data} value
 */
export declare function toByteString(value: Data): string;
/** @type {(value: Text | Data) => Data} */
export declare const data: (value: Text | Data) => Data;
/** @type {(time: number | string | undefined) => string | undefined} */
export declare const span: (time: number | string | undefined) => string | undefined;
/** @param {Query} query */
export declare function encodeQuery(query: Query): string;
/** @param {unknown} document */
export declare function encodeJson(document: unknown): string;
/**
 * Returns the text of a JSON value that a program stores.
 * @param {unknown} value
 */
export declare function encodeValue(value: unknown): string;
/**
 * Returns a name such as `Object`, `Map` or `Null`.
 * @param {unknown} value
 */
export declare const typeOf: (value: unknown) => string;
