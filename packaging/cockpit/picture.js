// Draws the nodes on an ellipse, and the replication links between them.

import { h } from "./dom.js";
import { describe, linksOf } from "./links.js";
import { nodeTone } from "./nodes.js";
import { card, icon } from "./widgets.js";

/** @typedef {{x: number, y: number}} Point */

const BOX = { width: 136, height: 52 };
const NAME_MAX = 14;
// With more nodes, the labels of links that are up would hide those that matter.
const ALL_LABELS_MAX = 3;

/** @param {import("./status.js").Status} status */
export function picture({ nodes, volumes }) {
    const points = new Map(nodes.map((node, index) => [node.name, position(index, nodes.length)]));
    const links = linksOf(volumes).filter(link => link.nodes.every(name => points.has(name)))
        .map(link => ({ ...describe(link), name: link.nodes.join(" – "), ends: link.nodes.map(name => points.get(name)) }));
    const labelled = links.filter(link => link.tone !== "ok" || nodes.length <= ALL_LABELS_MAX);
    const words = [...nodes.map(node => `${node.name}: ${node.state}`), ...links.map(link => `${link.name}: ${link.text}`)];
    return card("picture", "Replication", h("svg", { ...frame([...points.values()]), role: "img", "aria-label": words.join("; ") },
        h("g", {}, links.map(line)),
        h("g", {}, labelled.map(link => label(link, nodes.length))),
        h("g", {}, nodes.map(node => box(node, points.get(node.name))))));
}

/** @param {number} index @param {number} count @returns {Point} */
function position(index, count) {
    const radius = Math.max(count * 40, 170);
    // The first two nodes are side by side at the top.
    const angle = (2 * index - 1) * Math.PI / count;
    return { x: Math.round(radius * Math.sin(angle)), y: Math.round(-0.62 * radius * Math.cos(angle)) };
}

/** @param {Point[]} points */
function frame(points) {
    const span = (values, box) => [Math.min(...values, 0) - box / 2 - 2, Math.max(...values, 0) - Math.min(...values, 0) + box + 4];
    const [left, width] = span(points.map(point => point.x), BOX.width);
    const [top, height] = span(points.map(point => point.y), BOX.height);
    return { viewBox: `${left} ${top} ${width} ${height}`, width, height };
}

function line({ name, tone, text, ends: [from, to] }) {
    return h("line", { key: name, class: `link ${tone}`, x1: from.x, y1: from.y, x2: to.x, y2: to.y },
        h("title", {}, `${name}: ${text}`));
}

function label({ name, tone, text, ends: [from, to] }, nodeCount) {
    // The diagonals of an even number of nodes all cross in the middle.
    const isDiagonal = nodeCount > 2 && Math.abs(from.x + to.x) + Math.abs(from.y + to.y) < 4;
    const share = isDiagonal ? 0.33 : 0.5;
    const [x, y] = [from.x + (to.x - from.x) * share, from.y + (to.y - from.y) * share];
    const width = 36 + text.length * 6.6;
    return h("g", { key: name, class: `label ${tone}`, transform: `translate(${x - width / 2} ${y - 12})` },
        h("rect", { width, height: 24, rx: 12 }), icon(tone, { x: 6, y: 5, width: 14, height: 14 }), h("text", { x: 25, y: 16.5 }, text));
}

/** @param {import("./status.js").ClusterNode} node @param {Point} point */
function box(node, { x, y }) {
    const tone = nodeTone(node);
    const name = node.name.length > NAME_MAX ? `${node.name.slice(0, NAME_MAX - 1)}…` : node.name;
    return h("g", { key: node.name, class: `node ${tone}`, transform: `translate(${x - BOX.width / 2} ${y - BOX.height / 2})` },
        h("title", {}, node.name), h("rect", { ...BOX, rx: 6 }),
        h("text", { class: "name", x: 12, y: 22 }, name),
        icon(tone, { x: 12, y: 30, width: 14, height: 14 }), h("text", { x: 31, y: 41.5 }, node.state));
}
