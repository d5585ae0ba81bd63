// The actions that the page offers, and their commands. None of them deletes data. `--` keeps a name from being an option.

/**
 * @typedef {object} Action
 * @property {string} verb The text of its buttons.
 * @property {string} title
 * @property {string} text What will happen.
 * @property {string | false} [obstacle] Why it cannot run.
 * @property {{label: string, choices?: string[], placeholder?: string}} [field] Its one input, if any.
 * @property {(value: string) => string[]} argv
 */

/** @param {import("./status.js").Service} service @returns {Action} */
export function move({ name, state, node, replicas, unavailable }) {
    const choices = replicas.filter(one => one !== node && !unavailable.includes(one));
    return {
        verb: "Move",
        title: `Move ${name}`,
        text: `${name} stops on ${node} and starts on the other node. Its clients are interrupted meanwhile.`,
        obstacle: state !== "running"
            ? `${name} is not running; its state is “${state}”.`
            : choices.length === 0 && `No other node with a copy of ${name} is available.`,
        field: { label: "Move to", choices },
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
        argv: () => ["palisade", "node", "maintenance", "--", name, isOn ? "off" : "on"],
    };
}

/** @param {import("./status.js").Volume} volume @param {string} localNode @returns {Action} */
export function snapshot({ name, members }, localNode) {
    const nodes = members.map(member => member.node);
    const isLocal = nodes.some(node => isSameHost(node, localNode));
    return {
        verb: "Snapshot",
        title: `Snapshot ${name}`,
        text: `Each node with a current copy takes a snapshot of ${name}. Writes pause briefly.`,
        obstacle: !isLocal && `${localNode} does not have ${name}. Open Cockpit on one of its nodes: ${nodes.join(", ")}.`,
        field: { label: "Label", placeholder: "Default: the current time" },
        argv: label => ["palisade", "volume", "snapshot", "--", name, ...(label ? [label] : [])],
    };
}

/** As in drbd.conf, the domain counts only if both names have one. @param {string[]} names */
function isSameHost(...names) {
    const hasDomains = names.every(name => name.includes("."));
    const [one, other] = names.map(name => (hasDomains ? name : name.split(".")[0]).toLowerCase());
    return one === other;
}
