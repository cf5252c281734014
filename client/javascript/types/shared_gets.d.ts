import { Entry } from "./encoding.js";
import type { Data, Row } from "./encoding.js";
export type Get = {
    key: Data;
    resolve: (entry: Entry | null | Promise<Entry | null>) => void;
    reject: (error: unknown) => void;
};
/** The gets of one handle that have begun in the same turn of the event loop. */
export declare class SharedGets {
    #private;
    /**
     * @param {(key: Data, deadline?: number) => Promise<Entry | null>} readOne
     * @param {(body: string) => { deadline: number, done: Promise<{ results: Row[] }> }} readMany
     */
    constructor(readOne: (key: Data, deadline?: number) => Promise<Entry | null>, readMany: (body: string) => {
        deadline: number;
        done: Promise<{
            results: Row[];
        }>;
    });
    /**
     * @param {Data} key
     * @returns {Promise<Entry | null>}
     */
    get(key: Data): Promise<Entry | null>;
}
