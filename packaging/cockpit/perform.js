// Carries out an action: as a job, or as a command if the managers cannot take it.

import { call } from "./api.js";
import { detached, run } from "./command.js";
import { isUnfinished } from "./status.js";

/**
 * @typedef {{phase: "done" | "failed" | "unknown", output: string}} Outcome
 * @typedef {(output: string) => void} OnOutput
 */

const RETRY_MS = 2000;

/** @param {import("./actions.js").Action} action @param {string} value @param {OnOutput} onOutput @returns {Promise<Outcome>} */
export async function perform({ path = "/v1/jobs", body, goal = "done", argv }, value, onOutput) {
    const { value: job, error } = await call("POST", path, body?.(value));
    if (!error) return follow(job, goal, onOutput);
    // After `unconfirmed` the job may exist, so the command could do the work twice.
    if (error.code === "unavailable") return runCommand(argv(value), onOutput);
    return { phase: error.code === "unconfirmed" ? "unknown" : "failed", output: error.message };
}

/** @param {import("./status.js").Job} job @param {string} goal @param {OnOutput} onOutput @returns {Promise<Outcome>} */
async function follow(job, goal, onOutput) {
    const text = (...notes) => [...job.output, `Job ${job.id} on ${job.node}: ${job.state}`, ...notes].join("\n");
    onOutput(text());
    while (isUnfinished(job)) {
        const { value, error } = await call("GET", `/v1/jobs/${encodeURIComponent(job.id)}/wait`);
        if (error?.code === "not-found") return { phase: "unknown", output: text(error.message) };
        job = value ?? job;
        onOutput(text(error?.message));
        // A job outlives a restart of its manager.
        if (error) await new Promise(resolve => setTimeout(resolve, RETRY_MS));
    }
    return { phase: job.state === goal ? "done" : "failed", output: text() };
}

/** @param {string[]} argv @param {OnOutput} onOutput @returns {Promise<Outcome>} */
async function runCommand(argv, onOutput) {
    const { exitStatus, output, error } = await run(detached(argv), { onOutput });
    // A command that exits has printed its own reason; one that was killed or never started has not.
    return { phase: exitStatus === 0 ? "done" : "failed", output: exitStatus === null || !output ? output + error : output };
}
