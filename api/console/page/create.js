// The dialog that creates a namespace.

import { duet } from "./api.js";
import { ask } from "./dialog.js";
import { address } from "./parts.js";
import { UNITS } from "./ttl.js";

const MODES = {
  strong: "Reads see every acknowledged write. Requests need a majority of the replicas.",
  eventual: "Every replica takes writes, also in a partition. Reads can be old.",
};
/** How long the cluster's state may lack a new namespace, in milliseconds. */
const ARRIVAL = 10_000;

let created = null;

/** Returns whether this tab has just created a namespace. */
export const isJustCreated = (name) => created !== null && created.name === name && performance.now() - created.at < ARRIVAL;

/** @param {string} text */
function retention(text) {
  const [, number, unit] = text.match(/^([1-9]\d{0,8}) *([smhd]|rev)$/) ?? [];
  if (!number) throw new Error("the history must be a time such as 10m, 24h or 7d, or a number of revisions such as 1000rev");
  return unit === "rev" ? { revisions: +number } : { ms: number * UNITS[unit] };
}

const COPIES = "The number of disks that have a write before it is acknowledged. By default two, or one if no second replica answers.";

async function run({ name, mode, replicas, copies, history }, form) {
  const kept = mode === "strong" && history.trim() && retention(history.trim());
  if (!/^[a-z\d._-]+$/.test(name)) throw new Error("a name may have only a-z, 0-9, dots, underscores and hyphens");
  await duet.createNamespace(name, { mode, replicas: +replicas, copies: mode === "eventual" && copies ? +copies : undefined }).catch((error) => {
    if (!form.isInDoubt || error.code !== "namespace_exists") throw error;
  });
  try {
    if (kept) await duet.request("PUT", `/v1/ns/${name}/retention`, kept);
  } catch (cause) {
    if (cause.kind === "unknown") throw cause;
    throw new Error(`the namespace ${name} was created, but without a history: ${cause.message}`, { cause });
  }
  created = { name, at: performance.now() };
  location.hash = address("namespace", { name });
  return `Created ${name}.`;
}

/** @param {number} nodes The number of nodes in the cluster. */
export function createNamespace(nodes) {
  const number = (max, hint) => ({ type: "number", required: true, min: 1, max, hint });
  const body = (form) => [
    form.text("name", "Name", { required: true, maxlength: 128, placeholder: "team-a.orders" }),
    form.choice("mode", "Mode", [["strong"], ["eventual"]], `${MODES[form.values.mode]} You can switch later.`),
    form.text("replicas", "Replicas", number(nodes, "The number of nodes that store the data.")),
    form.values.mode === "strong"
      ? form.text("history", "History", { placeholder: "none", hint: "Keeps earlier values for a time, such as 24h, or for a number of revisions, such as 1000rev." })
      : form.text("copies", "Copies", { ...number(form.values.replicas, COPIES), required: false, placeholder: "auto" }),
  ];
  ask({ title: "New namespace", action: "Create", values: { mode: "strong", replicas: String(Math.min(3, nodes)), copies: "", history: "" }, body, run });
}
