// Writes whose answer is lost. The page finds out what has happened, and repeats a write that has not run.
// @ts-check

import { pause } from "./api.js";

/** @typedef {{ code?: string, kind?: string, message: string }} Failure */

/** The pause between two attempts, in milliseconds. */
const PAUSE = 500;

export const FINDING_OUT = "The answer is missing. Finding out what has happened…";

/** @type {(error: Failure) => boolean} */
const mayHaveRun = ({ kind, code }) => kind === "unknown" || code === "no_server";

/** @type {(error: Failure) => boolean} */
const isPassing = (error) => mayHaveRun(error) || error.kind === "retry";

/**
 * Runs a write until its outcome is certain. Returns its result, or `undefined` if only `hasHappened` tells that it has run.
 * @template T
 * @param {() => Promise<T>} write Must be safe to repeat.
 * @param {object} help
 * @param {() => Promise<boolean>} [help.hasHappened] Needed if a repetition would fail or do harm.
 * @param {() => void} [help.inDoubt] Is called after each missing answer.
 * @param {() => boolean} [help.isStopped]
 * @returns {Promise<T | undefined>}
 */
export async function surely(write, { hasHappened = async () => false, inDoubt, isStopped }) {
  for (let isInDoubt = false; ; isInDoubt = true) {
    try {
      return await write();
    } catch (/** @type {any} */ error) {
      if (!isInDoubt && !mayHaveRun(error)) throw error;
      inDoubt?.();
      let found;
      while (found === undefined) {
        if (isStopped?.()) throw new Error("it is not known whether this has happened", { cause: error });
        await pause(PAUSE);
        found = await hasHappened().catch((failed) => (isPassing(failed) ? undefined : false));
      }
      if (found) return undefined;
      if (!isPassing(error)) throw error;
    }
  }
}
