// What `palisade explain` says about the nodes and volumes, with its commands. The page never runs those.

import { h } from "./dom.js";
import { moment, some } from "./format.js";
import { card, state } from "./widgets.js";

/**
 * @typedef {import("./status.js").Problem} Problem
 * @typedef {Problem & {key: string, volumes?: Set<string>}} Entry
 */

const TONES = { bad: "critical", weak: "warning", busy: "busy" };
const LEVELS = Object.keys(TONES);
// The details of each volume have the rest.
const SHOWN_MAX = 50;

/** @param {import("./status.js").Status} status */
export function problems(status) {
    const all = [...status.nodes.flatMap(ofNode), ...status.pending.map(ofPending), ...ofVolumes(status.volumes), ...status.risks.map(ofRisk)]
        .sort((one, other) => LEVELS.indexOf(one.level) - LEVELS.indexOf(other.level));
    const none = status.health === "ok" ? state("ok", "No problems") : "See the state of the services, volumes and nodes below.";
    return card("problems", "Problems", h("div", { class: "list" },
        all.slice(0, SHOWN_MAX).map(entry),
        all.length === 0 && h("p", {}, none),
        all.length > SHOWN_MAX && h("p", {}, `${all.length - SHOWN_MAX} more are not listed.`)));
}

/** The worst is open from the start. @param {Entry} one @param {number} index */
function entry(one, index) {
    const subject = one.volumes ? some([...one.volumes]) : one.node;
    return h("details", { key: one.key, open: index === 0 },
        h("summary", {}, state(TONES[one.level],
            [h("strong", {}, `${subject}: `), one.short, one.volumes && h("span", { class: "muted" }, ` (on ${one.node})`)])),
        explanation(one));
}

/** One problem in full. @param {Problem} one */
export function problem(one) {
    return h("div", { class: "problem" }, state(TONES[one.level], [h("strong", {}, one.short), h("span", { class: "muted" }, ` (on ${one.node})`)]), explanation(one));
}

/** @param {Problem | Entry} problem */
function explanation({ text, since, remedy, node, volumes }) {
    // Only a command for another node comes with a prompt.
    const commands = remedy.map(command => /^\S+# /.test(command) ? command : `${node}# ${command}`);
    return h("div", { class: "explanation" },
        h("p", {}, text, since ? h("span", { class: "muted" }, ` Since ${moment(since)}.`) : null),
        commands.length > 0 && h("pre", {}, commands.join("\n")),
        volumes?.size > 1 && h("p", { class: "muted" }, `This is about ${[...volumes][0]}. For another volume, select it below.`));
}

/** @param {import("./status.js").ClusterNode} node */
function ofNode(node) {
    const found = [...node.problems];
    if (node.health !== "ok" && node.error) {
        found.unshift({ level: "weak", about: "", short: "does not answer", text: node.error, remedy: [] });
    }
    if (node["old-engines"].length > 0) {
        const text = `The engines of ${some(node["old-engines"])} are older than the installed version.`;
        found.push({ level: "busy", about: "", short: "old engines", text, remedy: ["palisade upgrade"] });
    }
    return found.map(one => ({ ...one, node: node.name, key: `${node.name} ${one.about} ${pattern(one)}` }));
}

/** @param {import("./status.js").Risk} risk */
function ofRisk({ service, without, cause }) {
    const short = without ? `would not survive the loss of ${without}` : "is unavailable";
    return { key: `risk ${service} ${without}`, node: service, level: without ? "weak" : "bad", short, text: cause, remedy: [] };
}

/** @param {import("./status.js").Pending} pending */
function ofPending({ id, node, change, since, error }) {
    const text = error ? `The change failed: ${error}` : `${node} does not have this change yet.`;
    return { key: `${node} ${id}`, node, level: "weak", short: `pending: ${change}`, text, since, remedy: [] };
}

/** The same problem of many volumes is one entry, with the text of the first. @param {import("./status.js").Volume[]} volumes */
function ofVolumes(volumes) {
    const groups = new Map();
    for (const volume of volumes) {
        for (const one of volume.problems) {
            // The progress of one volume is not that of another.
            const key = JSON.stringify([one.node, one.level, ...(one.level === "busy" ? [one.about, pattern(one)] : [one.short])]);
            if (!groups.has(key)) groups.set(key, { ...one, key, volumes: new Set() });
            groups.get(key).volumes.add(volume.name);
        }
    }
    return [...groups.values()];
}

/** The part of a problem that stays while its figures change, so that its entry stays open. @param {Problem} one */
function pattern(one) {
    return one.short.split(/\d/)[0];
}
