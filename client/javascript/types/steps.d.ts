import type { Check } from "./arguments.js";
import type { Condition, Step } from "./batch.js";
import type { Session } from "./session.js";
import type { Effect } from "./unsettled.js";
export type Form = {
    required: Record<string, Check<unknown>>;
    optional?: Record<string, Check<unknown>>;
    reads?: boolean;
};
export type Item = {
    kind: string;
    fields: Record<string, any>;
};
/** A batch that is ready to be sent. */
export declare class CheckedBatch {
    #private;
    /**
     * @param {Session} session
     * @param {Condition[]} conditions
     * @param {Step[]} then
     * @param {Step[]} otherwise
     */
    constructor(session: Session, conditions: Condition[], then: Step[], otherwise: Step[]);
    get body(): string;
    /** The body of a request that takes only conditions. */
    get conditions(): string;
    /** @returns {Effect | undefined} */
    get effect(): Effect | undefined;
}
