// Checks the steps and conditions of a batch, and makes its request.

import * as check from "./arguments.js";
import { data, encodeJson, typeOf } from "./encoding.js";
import { Lock } from "./lock.js";
import { refuseContradictions } from "./options.js";

/** @import { Check } from "./arguments.js" */
/** @import { Condition, Step } from "./batch.js" */
/** @import { Data } from "./encoding.js" */
/** @import { Session } from "./session.js" */
/** @import { Effect } from "./unsettled.js" */

/** @typedef {{ required: Record<string, Check<unknown>>, optional?: Record<string, Check<unknown>>, reads?: boolean }} Form */
/** @typedef {{ kind: string, fields: Record<string, any> }} Item A checked step or condition. */

const ADDITIONS = ["add", "add_member", "set_counter", "set_field"];

/** @type {(inner: Check<Data>) => Check<Data>} Also takes bytes as the HTTP API has them, as in a deferred write. */
const orBase64 = (inner) => (given, name) => inner(typeof given?.base64 === "string" ? data(given) : given, name);
const key = orBase64(check.key);
const value = orBase64(check.value);
const ttl = check.time("never");

/** @type {Record<string, Form>} */
const CONDITIONS = {
  exists: { required: { key } },
  absent: { required: { key } },
  version: { required: { key, is: check.version } },
  value: { required: { key, is: value } },
  has_member: { required: { key, member: key } },
  lacks_member: { required: { key, member: key } },
  field: { required: { key, field: key, is: value } },
  lacks_field: { required: { key, field: key } },
  at_least: { required: { key, number: check.integer }, optional: { field: key } },
  at_most: { required: { key, number: check.integer }, optional: { field: key } },
};

/** @type {Record<string, Form>} */
const STEPS = {
  get: { required: { key }, reads: true },
  put: { required: { key, value }, optional: { ttl, lease: check.lease } },
  delete: { required: { key } },
  delete_prefix: { required: { prefix: key } },
  add: { required: { key, amount: check.integer }, optional: { field: key, id: key } },
  get_counter: { required: { key }, reads: true },
  set_counter: { required: { key, number: check.integer } },
  add_member: { required: { key, member: key } },
  remove_member: { required: { key, member: key } },
  get_field: { required: { key, field: key }, reads: true },
  set_field: { required: { key, field: key, value } },
  remove_field: { required: { key, field: key } },
  expire: { required: { key, ttl } },
};

/** @param {Item[]} items */
const documents = (items) => items.map(({ kind, fields }) => ({ [kind]: fields }));

/** A batch that is ready to be sent. */
export class CheckedBatch {
  #conditions;
  #then;
  #otherwise;

  /**
   * @param {Session} session
   * @param {Condition[]} conditions
   * @param {Step[]} then
   * @param {Step[]} otherwise
   */
  constructor(session, conditions, then, otherwise) {
    const checkSteps = check.listOf((step, name) => checkItem(step, name, STEPS));
    this.#conditions = check.listOf((given, name) => checkCondition(given, name, session.path))(conditions, "conditions");
    this.#then = checkSteps(then, "steps");
    this.#otherwise = checkSteps(otherwise, "otherwise");
  }

  get body() {
    return encodeJson({ if: documents(this.#conditions), then: documents(this.#then), else: documents(this.#otherwise) });
  }

  /** The body of a request that takes only conditions. */
  get conditions() {
    return encodeJson({ if: documents(this.#conditions) });
  }

  /** @returns {Effect | undefined} */
  get effect() {
    const writes = [...this.#then, ...this.#otherwise].filter(({ kind }) => !STEPS[kind].reads);
    if (writes.length === 0) return undefined;
    return {
      keys: writes.flatMap(({ fields }) => fields.key ?? []),
      prefixes: writes.flatMap(({ fields }) => fields.prefix ?? []),
      puts: writes.flatMap(({ kind, fields }) => (kind === "put" ? [fields.key] : [])),
      additions: writes.flatMap(({ kind, fields }) => (ADDITIONS.includes(kind) ? [fields.key] : [])),
      commutes: writes.every(({ kind }) => kind === "add"),
    };
  }
}

/**
 * @param {any} given
 * @param {string} name
 * @param {string} path The path of the namespace.
 * @returns {Item}
 */
function checkCondition(given, name, path) {
  if (Object.keys(given ?? {}).join() !== "holds") return checkItem(given, name, CONDITIONS);

  const lock = given.holds;
  if (!Lock.isIn(lock, path)) check.refuse(lock, `${name}.holds`, "a Lock of this namespace");
  return { kind: "version", fields: { key: lock.key, is: lock.version } };
}

/**
 * @param {any} given
 * @param {string} name
 * @param {Record<string, Form>} forms
 * @returns {Item}
 */
function checkItem(given, name, forms) {
  const kinds = typeOf(given) === "Object" ? Object.keys(given).filter((kind) => given[kind] !== undefined) : [];
  const [kind] = kinds;
  if (kinds.length !== 1 || !Object.hasOwn(forms, kind)) {
    throw new TypeError(`${name} must be an object with exactly one of: ${Object.keys(forms).join(", ")}`);
  }

  const { required, optional } = forms[kind];
  const fields = check.options(given[kind], { ...required, ...optional }, `${name}.${kind}`);
  const missing = Object.keys(required).find((field) => !(field in fields));
  if (missing) throw new TypeError(`${name}.${kind} needs the field ${missing}`);
  refuseContradictions(fields);
  return { kind, fields };
}
