// Actions on all keys of a folder: download, upload and delete. The empty prefix stands for the whole namespace.

import { call, duet } from "./api.js";
import { ask } from "./dialog.js";
import { h, redraw } from "./dom.js";
import { bytes } from "./duet/encoding.js";
import { contentOf, download, fileField } from "./files.js";
import { lineOf, parseRecords, recordOf, sizeOf } from "./records.js";
import { excerpt, unescaped, wholeNumber } from "./values.js";
import { count, counted, size } from "./words.js";

/** The largest file. The tab holds all of it in memory. */
const FILE_BYTES = 128 << 20;
/** The most records and bytes of one request of an upload. */
const [BATCH, BATCH_BYTES] = [250, 512 << 10];

const EXISTING_KEYS =
  "Existing plain values and counters are replaced. Sets and maps are merged, and the file's fields win. If a key has another type, the upload stops, and earlier records stay.";

const place = (namespace, prefix) => (prefix ? [h("bdi.mono", prefix), ` in ${namespace}`] : namespace);

/** Returns the answers of a call for all keys with a prefix, until the dialog closes. */
async function* pages(name, namespace, prefix, form) {
  for (let from; from !== null && !form.isClosed; ) {
    const page = await call(name, { namespace, prefix, from });
    yield page;
    from = page.next;
  }
}

/** @type {(namespace: string, prefix: string, deleted: () => void) => Promise<void>} */
export async function deleteFolder(namespace, prefix, deleted) {
  let [keys, isCounted, done] = [0, false, 0];
  const body = () =>
    h("p.notice.bad", { role: "status" }, isCounted ? ["This deletes ", h("strong", counted(keys, "key")), " below ", place(namespace, prefix), ", subfolders included."] : "Counting the keys…");
  const run = async () => {
    for (let more = true; more; ) {
      if (form.isClosed) return `Stopped after deleting ${counted(done, "key")}.`;
      const [result] = (await duet.namespace(namespace).batch([{ delete_prefix: { prefix: unescaped(prefix) } }])).results;
      [done, more] = [done + result.deleted, result.more];
      form.report(`Deleted ${counted(done, "key")} so far.`);
    }
    if (!form.isClosed) deleted();
    return `Deleted ${counted(done, "key")}.`;
  };
  const form = ask({ title: "Delete the folder?", action: "Delete the folder", danger: true, confirm: prefix, isReady: () => isCounted, body, run });
  try {
    ({ keys } = await call("count", { namespace, prefix }));
    isCounted = true;
    redraw();
  } catch (error) {
    form.fail(error);
  }
}

/** @type {(namespace: string, prefix: string) => void} */
export function downloadFolder(namespace, prefix) {
  async function* records(form) {
    for await (const { values } of pages("values", namespace, prefix, form)) yield* values;
    for await (const element of duet.namespace(namespace).elements({ prefix: unescaped(prefix) })) yield recordOf(element);
  }
  const run = async (_, form) => {
    let [lines, length, leased] = [[], 0, 0];
    for await (const record of records(form)) {
      if (form.isClosed) break;
      if (record.leased) {
        leased++;
        continue;
      }
      if (lines.push(lineOf(record)) % 1000 === 0) form.report(`Read ${counted(lines.length, "record")} so far.`);
      length += bytes(lines.at(-1)).length;
      if (length > FILE_BYTES) throw new Error(`the file would have more than ${size(FILE_BYTES)}; use duet export`);
    }
    if (form.isClosed) return "Stopped. No file was saved.";
    download(`${[namespace, ...prefix.split("/")].filter(Boolean).join("-")}.jsonl`, [lines.join("")]);
    return `Downloaded ${counted(lines.length, "record")}.${leased ? ` Left out ${counted(leased, "value")} with a lease.` : ""}`;
  };
  const body = () => [
    h("p", "The file gets all keys of ", place(namespace, prefix), ", in the JSON lines of ", h("code", "duet export"), "."),
    h("p.quiet", "It is no snapshot: writes during the download may be missing. Values with a lease are left out."),
  ];
  ask({ title: "Download keys", action: "Download", body, run });
}

/** @type {(namespace: string, prefix: string, changed: () => void) => void} */
export function uploadFolder(namespace, prefix, changed) {
  let [records, latest] = [null, null];
  const choose = async (file) => {
    [records, latest] = [null, file];
    form.fail(null);
    if (!file) return;
    try {
      const [found, start] = [parseRecords(await contentOf(file, FILE_BYTES, "; use duet import")), unescaped(prefix)];
      const outside = found.map(({ key }) => bytes(key)).find((key) => start.some((byte, at) => key[at] !== byte));
      if (outside) throw new Error(`the key ${excerpt(outside)} is not in this folder; upload the file at All keys`);
      if (file === latest) records = found;
      redraw();
    } catch (error) {
      if (file === latest) form.fail(error);
    }
  };
  const run = async () => {
    let [all, done, expired] = [records, 0, 0];
    for (const batch of batches(all)) {
      if (form.isClosed) return `Stopped after uploading ${counted(done, "record")}.`;
      const alive = batch.filter(({ expires_ms = Infinity }) => expires_ms > Date.now());
      await write(duet.namespace(namespace), alive);
      [done, expired] = [done + alive.length, expired + batch.length - alive.length];
      form.report(`Wrote ${count(done)} of ${counted(all.length, "record")} so far.`);
    }
    if (!form.isClosed) changed();
    return `Uploaded ${counted(done, "record")}.${expired ? ` Left out ${counted(expired, "expired record")}.` : ""}`;
  };
  const body = () => [
    h("p", "Writes the JSON lines of a download or of ", h("code", "duet export"), " to ", place(namespace, prefix), "."),
    fileField("File", choose),
    records && h("p.notice.warning", { role: "status" }, `The file has ${counted(records.length, "record")}. ${EXISTING_KEYS}`),
  ];
  const form = ask({ title: "Upload keys", action: "Upload", confirm: namespace, isReady: () => records !== null, body, run });
}

/** Groups records into requests, and keeps their order. A batch cannot set a counter, or write a plain key twice. */
function* batches(records) {
  let [batch, length] = [[], 0];
  for (const record of records) {
    const clashes = (other) => "counter" in record || "counter" in other || ("value" in record && String(other.key) === String(record.key));
    if (batch.length === BATCH || length + sizeOf(record) > BATCH_BYTES || batch.some(clashes)) {
      yield batch;
      [batch, length] = [[], 0];
    }
    batch.push(record);
    length += sizeOf(record);
  }
  yield batch;
}

async function write(namespace, records) {
  const ttlOf = ({ expires_ms }) => expires_ms && Math.max(1, expires_ms - Date.now());
  const steps = (record) => {
    const [{ key, value, member, field, field_value }, ttl] = [record, ttlOf(record)];
    if (value !== undefined) return { put: { key, value, ttl } };
    const step = member === undefined ? { set_field: { key, field, value: field_value } } : { add_member: { key, member } };
    return ttl ? [step, { expire: { key, ttl } }] : step;
  };
  const [first] = records;
  if (!first) return;
  if ("counter" in first) await namespace.setCounter(first.key, wholeNumber(first.counter), { ttl: ttlOf(first) });
  // A value can be larger than any batch.
  else if (records.length === 1 && "value" in first) await namespace.put(first.key, first.value, { ttl: ttlOf(first) });
  else await namespace.batch(records.flatMap(steps));
}
