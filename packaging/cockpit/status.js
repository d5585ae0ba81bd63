// Reads the status and the jobs from the manager, or else runs `palisade status --json`. docs/status.md documents the fields.

import { call } from "./api.js";
import { run } from "./command.js";

/**
 * @typedef {"ok" | "warning" | "critical" | "unknown"} Health
 * @typedef {{level: "busy" | "weak" | "bad", about: string, short: string, text: string, remedy: string[],
 *     since?: number, node?: string}} Problem
 * @typedef {{name: string, size: number, free: number}} Pool
 * @typedef {{name: string, health: Health, state: string, version: ?string, error: ?string, "old-engines": string[],
 *     local: boolean, "in-cluster": boolean, pools: Pool[], problems: Problem[]}} ClusterNode
 * @typedef {{name: string, kind: string, state: string, node: ?string, address: ?string, replicas: string[],
 *     unavailable: string[], failed: string[]}} Service
 * @typedef {{repository: string, interval: ?number, "last-success": ?number, proven: boolean, error: ?string, damage: ?string,
 *     "last-verify": ?number, "verify-error": ?string, "retention-error": ?string, deadline: ?number}} Backup
 * @typedef {{from: string, to: string, percent: number, "seconds-left": ?number}} Resync
 * @typedef {{name: string, health: Health, state: string, size: ?number, "in-use-on": string[], copies: number,
 *     "current-copies": number, since: ?number, guaranteed: boolean, "cannot-lose": string[],
 *     members: {node: string, "has-disk": boolean, disk: string, current: boolean}[],
 *     links: {nodes: string[], connected: boolean}[], resyncs: Resync[], backup: ?Backup, problems: Problem[]}} Volume
 * @typedef {{id: string, node: string, change: string, since: number, error: ?string}} Pending
 * @typedef {{health: Health, nodes: ClusterNode[], services: Service[], volumes: Volume[], pending: Pending[], obstacle: ?string,
 *     risks: Risk[]}} Status
 * @typedef {{service: string, without: ?string, cause: string}} Risk
 * @typedef {{id: string, time: number, user: string, command: string, volumes: string[], node: string, state: string,
 *     cancelling: boolean, output: string[]}} Job
 *
 * @typedef {{status: Status, jobs: Job[]}} Report
 * @typedef {{kind: "no-access" | "not-installed" | "not-configured" | "failed", message?: string}} Failure
 * @typedef {{report: Report} | {failure: Failure}} Reading
 */

// The command itself waits up to 10 s for a node.
const TIMEOUT_MS = 30_000;

/** @returns {Promise<Reading>} */
export async function readStatus() {
    const [status, jobs] = await Promise.all([call("GET", "/v1/status"), call("GET", "/v1/jobs")]);
    const error = status.error ?? jobs.error;
    if (!error) return reading(status.value, jobs.value);
    if (error.code === "unavailable") return runStatus();
    return { failure: { kind: error.code === "access-denied" ? "no-access" : "failed", message: error.message } };
}

/** @param {Job} job */
export function isUnfinished({ state }) {
    return state === "queued" || state === "running";
}

/** @returns {Promise<Reading>} */
async function runStatus() {
    const result = await run(["palisade", "status", "--json"], { timeoutMs: TIMEOUT_MS });
    const status = result.exitStatus === null ? null : parse(result.output);
    return status ? reading(status, []) : { failure: failureOf(result) };
}

/** @param {Status} status @param {Job[]} jobs @returns {Reading} */
function reading(status, jobs) {
    // An invalid configuration also has no volumes, and must not look like a new server.
    const isNew = status.health === "unknown" && status.nodes.every(node => node.problems.length === 0) && !jobs.some(isUnfinished);
    return isNew ? { failure: { kind: "not-configured" } } : { report: { status, jobs } };
}

/** @param {string} text @returns {Status | null} */
function parse(text) {
    try {
        const status = JSON.parse(text);
        return ["nodes", "services", "volumes", "pending"].every(list => Array.isArray(status[list])) ? status : null;
    } catch {
        return null;
    }
}

/** @param {import("./command.js").Result} result @returns {Failure} */
function failureOf({ problem, error, exitStatus }) {
    if (problem === "access-denied") return { kind: "no-access" };
    if (problem === "not-found") return { kind: "not-installed" };
    if (problem === "timeout") return { kind: "failed", message: `palisade status timed out after ${TIMEOUT_MS / 1000} s.` };
    return { kind: "failed", message: error.trim() || `palisade status printed invalid JSON (exit status ${exitStatus}).` };
}
