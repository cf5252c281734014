/** The cluster's time, from the last answer and the steady clock. The date of this machine plays no part. */
export declare class ClusterClock {
    #private;
    /** Whether a node has told the time. Only then does the cluster know `Duet-Before-Ms`, `after.T` and `_method`. */
    get isKnown(): boolean;
    /** The milliseconds since 1970, or 0 while the time is not known. */
    get now(): number;
    /** @param {Pick<Headers, "get">} headers The headers of an answer. */
    observe(headers: Pick<Headers, "get">): void;
}
