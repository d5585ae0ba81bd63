// Polls the status: one poll at a time, and none while the page is hidden.

import { readStatus } from "./status.js";

// Each poll starts a process on every node, so it is frequent only while there is progress to show.
const INTERVAL_MS = 5000;
const RESYNC_INTERVAL_MS = 2000;
const STALE_AFTER_MS = 20_000;

export class Poller {
    /** The last one that was read. @type {import("./status.js").Report | null} */
    report = null;
    /** When that was, in milliseconds since 1970. */
    readAt = 0;
    /** Of the last poll. @type {import("./status.js").Failure | null} */
    failure = null;

    #onChange;
    #isRunning = false;
    #isRequested = false;
    #nextPoll;
    #expiry;

    /** @param {() => void} onChange */
    constructor(onChange) {
        this.#onChange = onChange;
        cockpit.addEventListener("visibilitychange", () => {
            this.refresh();
            onChange();
        });
    }

    get isStale() {
        return this.failure !== null || Date.now() - this.readAt >= STALE_AFTER_MS;
    }

    /** Polls now, or as soon as the running poll has finished. */
    async refresh() {
        clearTimeout(this.#nextPoll);
        this.#isRequested = this.#isRunning;
        if (this.#isRunning || cockpit.hidden) return;
        this.#isRunning = true;
        const { report, failure = null } = await readStatus();
        this.#isRunning = false;
        this.failure = failure;
        if (report) {
            this.report = report;
            this.readAt = Date.now();
            clearTimeout(this.#expiry);
            this.#expiry = setTimeout(this.#onChange, STALE_AFTER_MS + 100);
        } else if (failure.kind !== "failed") {
            this.report = null;
        }
        const isResyncing = report?.status.volumes.some(volume => volume.resyncs.length > 0);
        const interval = isResyncing ? RESYNC_INTERVAL_MS : INTERVAL_MS;
        this.#nextPoll = setTimeout(() => this.refresh(), this.#isRequested ? 0 : interval);
        this.#onChange();
    }
}
