// Deferred writes keep their order only within one node's outbox, and only that node recognizes a second copy.
//
// Behind a load balancer, an address does not determine the node. So a request also names the node's id, and other nodes refuse it.

import { DuetError } from "./error.js";
import { backoff } from "./waiting.js";

/** @import { Outcome } from "./http.js" */

/** @typedef {{ node: number, id: string }} Target The index of an address, and the id of a node behind it. */

/** Every node refuses this id, and tells its own. */
const NO_ID = "0";
/** The answers of other nodes after which a node seems to be away. */
const MISSES = 8;

/** The nodes for a client's deferred writes in one namespace. */
export class Outbox {
  /** @type {Target | null} The node where writes may still wait. */
  target = null;
  /** @type {Map<number, string>} The chosen id behind each address. Writes that begin side by side then meet in one outbox. */
  ids = new Map();
}

/** The node of one call: a write that may be deferred, or a read of the writes that wait. */
export class OutboxRoute {
  #outbox;
  #isWrite;
  /** @type {Target | null} */
  #target = null;
  /** Whether the call must stay with its node. */
  #isBound = false;
  #hasReachedNode = false;
  #misses = 0;

  /**
   * @param {Outbox} outbox
   * @param {boolean} isWrite
   */
  constructor(outbox, isWrite) {
    this.#outbox = outbox;
    this.#isWrite = isWrite;
  }

  /** The header `Duet-Node`. */
  get id() {
    return this.#target?.id;
  }

  /** Whether the attempt only asks for an id. */
  get lacksId() {
    return this.id === NO_ID;
  }

  /**
   * Returns the address of the next attempt.
   * @param {number} node The address that any other call would take.
   * @param {boolean} mayHaveRun
   */
  choose(node, mayHaveRun) {
    const bound = mayHaveRun ? this.#target : this.#outbox.target;
    const free = this.#isWrite ? { node, id: this.#outbox.ids.get(node) ?? NO_ID } : null;
    this.#isBound = bound !== null;
    this.#target = bound ?? free;
    return this.#target?.node ?? node;
  }

  /**
   * Notes the outcome of an attempt. If a wrong node has refused it, returns the error and the pause before the next attempt.
   * @param {Outcome} outcome
   */
  observe({ answer, error }) {
    const target = this.#target;
    if (!target) return null;

    const answering = answer?.headers.get("duet-node") ?? target.id;
    if (error?.code === "not_here" && answering !== target.id) return this.#missed(target, answering);

    this.#hasReachedNode = answer !== undefined && error?.code !== "http_error";
    if (!this.#isWrite) return null;

    if (answer?.status === 202) this.#outbox.target = { ...target };
    // A node runs such a write at once only if no earlier write waits.
    else if (!error && this.#outbox.target === target) this.#outbox.target = null;
    return null;
  }

  /** Lets another node behind the same address take the next attempt, unless the call is bound. */
  avoidNode() {
    if (this.#target && !this.#isBound) this.#outbox.ids.delete(this.#target.node);
  }

  /** Notes that the call has run out of time. A node that is down must not hold the client while the others have a quorum. */
  giveUp() {
    if (this.#isWrite && !this.#hasReachedNode && this.#outbox.target === this.#target) this.#outbox.target = null;
  }

  /**
   * @param {Target} target
   * @param {string} answering
   */
  #missed(target, answering) {
    const { ids } = this.#outbox;
    const error = new DuetError("unreachable", "retry", `the address does not lead to node ${target.id}`);
    const seemsAway = ++this.#misses % MISSES === 0;

    if (this.#isBound) {
      if (this.lacksId) target.id = answering;
    } else if (!ids.has(target.node) || (seemsAway && ids.get(target.node) === target.id)) {
      ids.set(target.node, answering);
    }
    return { error, delay: seemsAway ? backoff(this.#misses / MISSES) : 0 };
  }
}
