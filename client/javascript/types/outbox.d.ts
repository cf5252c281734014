import { DuetError } from "./error.js";
import type { Outcome } from "./http.js";
export type Target = {
    node: number;
    id: string;
};
/** The nodes for a client's deferred writes in one namespace. */
export declare class Outbox {
    /** @type {Target | null} The node where writes may still wait. */
    target: Target | null;
    /** @type {Map<number, string>} The chosen id behind each address. Writes that begin side by side then meet in one outbox. */
    ids: Map<number, string>;
}
/** The node of one call: a write that may be deferred, or a read of the writes that wait. */
export declare class OutboxRoute {
    #private;
    /**
     * @param {Outbox} outbox
     * @param {boolean} isWrite
     */
    constructor(outbox: Outbox, isWrite: boolean);
    /** The header `Duet-Node`. */
    get id(): string | undefined;
    /** Whether the attempt only asks for an id. */
    get lacksId(): boolean;
    /**
     * Returns the address of the next attempt.
     * @param {number} node The address that any other call would take.
     * @param {boolean} mayHaveRun
     */
    choose(node: number, mayHaveRun: boolean): number;
    /**
     * Notes the outcome of an attempt. If a wrong node has refused it, returns the error and the pause before the next attempt.
     * @param {Outcome} outcome
     */
    observe({ answer, error }: Outcome): {
        error: DuetError;
        delay: number;
    } | null;
    /** Lets another node behind the same address take the next attempt, unless the call is bound. */
    avoidNode(): void;
    /** Notes that the call has run out of time. A node that is down must not hold the client while the others have a quorum. */
    giveUp(): void;
}
