// The table of nodes.

import { maintenance } from "./actions.js";
import { size } from "./format.js";
import { actionButton, bar, card, row, state, table } from "./widgets.js";

const COLUMNS = ["Name", "State", "Version", "Pools"];

/** @param {import("./status.js").Report} report @param {import("./main.js").View} view */
export function nodes({ status }, view) {
    return card("nodes", "Nodes", table(COLUMNS, status.nodes.map(node => row(node.name, COLUMNS,
        [node.name, state(nodeTone(node), node.state), node.version, node.pools.length > 0 && node.pools.map(pool)],
        node["in-cluster"] && ["up", "maintenance"].includes(node.state) && actionButton(maintenance(node), view)))));
}

/** @param {import("./status.js").ClusterNode} node @returns {import("./widgets.js").Tone} */
export function nodeTone(node) {
    return ["down", "left", "unfenced"].includes(node.state) ? "critical" : node.health;
}

/** @param {import("./status.js").Pool} pool */
function pool({ name, size: total, free }) {
    const percent = total > 0 ? Math.round(100 * (total - free) / total) : 0;
    return bar(`Usage of ${name}`, percent, `${name}: ${percent} % of ${size(total)}`);
}
