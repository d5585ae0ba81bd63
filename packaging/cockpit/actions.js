// The actions that the page offers, with their requests and commands. `--` keeps a name from being an option.

/**
 * @typedef {object} Action
 * @property {string} verb The text of its buttons.
 * @property {string} title
 * @property {string} text What will happen.
 * @property {string | false} [obstacle] Why it cannot run.
 * @property {{label: string, choices?: string[], placeholder?: string}} [field] Its one input, if any.
 * @property {string} [decline] The text of the button that does nothing, if not “Cancel”.
 * @property {string} [path] Of its request, unless that creates a job.
 * @property {(value: string) => object} [body]
 * @property {string} [goal] The state in which the job should end, if not `done`.
 * @property {(value: string) => string[]} argv
 */

/** @param {import("./status.js").Service} service @returns {Action} */
export function move({ name, kind, state, node, replicas, unavailable }) {
    const choices = replicas.filter(one => one !== node && !unavailable.includes(one));
    return {
        verb: "Move",
        title: `Move ${name}`,
        text: `${name} stops on ${node} and starts on the other node. Its clients are interrupted meanwhile.` +
            (kind === "kvm" ? " A guest that is set up for live migration keeps running instead." : ""),
        obstacle: state !== "running"
            ? `${name} is not running; its state is “${state}”.`
            : choices.length === 0 && `No other node with a copy of ${name} is available.`,
        field: { label: "Move to", choices },
        body: target => ({ action: "move-service", name, node: target }),
        argv: target => ["palisade", "service", "move", "--", name, target],
    };
}

/** @param {import("./status.js").ClusterNode} node @returns {Action} */
export function maintenance({ name, state }) {
    const isOn = state === "maintenance";
    const verb = isOn ? "End maintenance" : "Start maintenance";
    return {
        verb,
        title: `${verb} of ${name}`,
        text: isOn
            ? `${name} starts its replicas and can run services again. This finishes when every volume is fully redundant.`
            : `The services of ${name} move to other nodes, and their replicas on ${name} stop. ` +
              "This is refused if a service could not run without the node.",
        body: () => ({ action: "set-maintenance", node: name, state: isOn ? "off" : "on" }),
        argv: () => ["palisade", "node", "maintenance", "--", name, isOn ? "off" : "on"],
    };
}

/** @param {import("./status.js").Volume} volume @param {import("./status.js").Status} status @returns {Action} */
export function snapshot({ name, members }, status) {
    return {
        verb: "Snapshot",
        title: `Snapshot ${name}`,
        text: `Each node with a current copy takes a snapshot of ${name}. Writes pause briefly.`,
        obstacle: ambiguity(name, members, status),
        field: { label: "Label", placeholder: "Default: the current time" },
        body: label => ({ action: "create-snapshot", name, label: label || null }),
        argv: label => ["palisade", "snapshots", "create", "--", name, ...(label ? [label] : [])],
    };
}

/** @param {import("./status.js").Volume} volume @param {import("./status.js").Status} status @returns {Action} */
export function backUp({ name, members, backup }, status) {
    return {
        verb: "Back up",
        title: `Back up ${name}`,
        text: `${name} is saved to ${backup.repository}, and stays in use.`,
        obstacle: ambiguity(name, members, status),
        body: () => ({ action: "create-backup", name }),
        argv: () => ["palisade", "backup", "create", "--", name],
    };
}

/** @param {string} name @param {{node: string}[]} members @param {import("./status.js").Status} status */
function ambiguity(name, members, status) {
    const nodes = members.map(member => member.node);
    const isLocal = status.nodes.some(one => one.local && nodes.some(node => isSameHost(node, one.name)));
    // A request has only the name, which would select this node's volume.
    const isAmbiguous = !isLocal && status.volumes.filter(one => one.name === name).length > 1;
    return isAmbiguous && `Several volumes are named ${name}. Open Cockpit on a node of this one: ${nodes.join(", ")}.`;
}

/** @param {import("./status.js").Job} job @returns {Action} */
export function cancel({ id, command }) {
    return {
        verb: "Cancel job",
        title: `Cancel job: ${command}`,
        text: "A resync or a copy stops, and a new replica may be removed. A half-restored volume or clone stays unavailable. " +
            "Short steps are not interrupted, so the job may still succeed.",
        decline: "Keep job",
        path: `/v1/jobs/${encodeURIComponent(id)}/cancel`,
        goal: "cancelled",
        argv: () => ["palisade", "job", "cancel", "--", id],
    };
}

/** As in drbd.conf, the domain counts only if both names have one. @param {string[]} names */
function isSameHost(...names) {
    const hasDomains = names.every(name => name.includes("."));
    const [one, other] = names.map(name => (hasDomains ? name : name.split(".")[0]).toLowerCase());
    return one === other;
}
