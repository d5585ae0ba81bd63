// Sums up the links of all volumes for each pair of nodes.

/**
 * @typedef {object} Link
 * @property {string[]} nodes
 * @property {number} total How many volumes use it.
 * @property {number} down How many of them are disconnected.
 * @property {import("./status.js").Resync[]} resyncs
 */

/** @param {import("./status.js").Volume[]} volumes @returns {Link[]} */
export function linksOf(volumes) {
    const links = new Map();
    const between = (...nodes) => {
        const key = JSON.stringify(nodes.sort());
        if (!links.has(key)) links.set(key, { nodes, total: 0, down: 0, resyncs: [] });
        return links.get(key);
    };
    for (const volume of volumes) {
        for (const { nodes, connected } of volume.links) {
            const link = between(...nodes);
            link.total += 1;
            link.down += connected ? 0 : 1;
        }
        for (const resync of volume.resyncs) between(resync.from, resync.to).resyncs.push(resync);
    }
    return [...links.values()];
}

/** @param {Link} link @returns {{tone: import("./widgets.js").Tone, text: string}} */
export function describe({ total, down, resyncs }) {
    if (down > 0 && down === total) return { tone: "critical", text: "down" };
    if (down > 0) return { tone: "warning", text: `${down} of ${total} down` };
    if (resyncs.length === 1) return { tone: "busy", text: `resync ${resyncs[0].percent} %` };
    if (resyncs.length > 1) return { tone: "busy", text: `${resyncs.length} resyncs` };
    return { tone: "ok", text: "up" };
}
