// The table of unfinished jobs, and of failed automatic rebuilds, whose result no user is waiting to see.

import { cancel } from "./actions.js";
import { h } from "./dom.js";
import { moment } from "./format.js";
import { isUnfinished } from "./status.js";
import { resyncs } from "./volumes.js";
import { actionButton, card, row, state, table } from "./widgets.js";

/** @typedef {import("./status.js").Job} Job */

const COLUMNS = ["Command", "State", "Node", "Created", "Progress"];
const TONES = { queued: "idle", running: "busy", failed: "critical" };
const RECENT_SECONDS = 24 * 3600;

/** @param {import("./status.js").Report} report @param {import("./main.js").View} view */
export function jobs({ status, jobs: all }, view) {
    const shown = all.filter((job, index) => isUnfinished(job) || isFailedRebuild(job, all.slice(index + 1)));
    if (shown.length === 0) return null;
    return card("jobs", "Jobs", table(COLUMNS, shown.map(job => row(job.id, COLUMNS, [
        job.command,
        state(TONES[job.state], job.cancelling && isUnfinished(job) ? "cancelling" : job.state),
        job.node,
        `${moment(job.time)} by ${job.user}`,
        progress(job, status.volumes),
    ], isUnfinished(job) && actionButton(cancel(job), view)))));
}

/** @param {Job} job @param {Job[]} later */
function isFailedRebuild(job, later) {
    const isRebuild = one => one.command.startsWith("volume rebuild ") && one.volumes[0] === job.volumes[0];
    return job.state === "failed" && job.user === "manager" && isRebuild(job) && Date.now() / 1000 - job.time < RECENT_SECONDS
        && !later.some(one => isRebuild(one) && one.state === "done");
}

/** @param {Job} job @param {import("./status.js").Volume[]} volumes */
function progress(job, volumes) {
    if (job.state === "failed") return h("pre", {}, job.output.join("\n"));
    const bars = job.state === "running" ? volumes.filter(volume => job.volumes.includes(volume.name)).flatMap(resyncs) : [];
    return bars.length > 0 ? bars : job.output.at(-1);
}
