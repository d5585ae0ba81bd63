// The table of volumes: the worst first, a page at a time, each with details on demand.

import { snapshot } from "./actions.js";
import { h } from "./dom.js";
import { duration, moment, size } from "./format.js";
import { problem } from "./problems.js";
import { actionButton, bar, card, row, state, table } from "./widgets.js";

/**
 * @typedef {import("./status.js").Volume} Volume
 * @typedef {import("./main.js").View} View
 */

export const PAGE_SIZE = 50;

const COLUMNS = ["Name", "State", "Size", "In use on", "Current copies", "Survives loss of"];
const WORST_FIRST = ["critical", "warning", "ok"];

/** @param {import("./status.js").Report} report @param {View} view */
export function volumes({ status }, view) {
    if (status.volumes.length === 0) return card("volumes", "Volumes", h("p", {}, "No volumes"));
    const rank = volume => WORST_FIRST.indexOf(volume.health);
    const found = status.volumes.filter(volume => matches(volume, view.filter)).sort((one, other) => rank(one) - rank(other));
    const filter = h("input", {
        type: "search",
        placeholder: "Filter by name, state or node",
        "aria-label": "Filter volumes by name, state or node",
        value: view.filter,
        oninput: event => view.update({ filter: event.target.value, limit: PAGE_SIZE }),
    });
    return card("volumes", "Volumes", [
        table(COLUMNS, found.slice(0, view.limit).map(volume => rows(volume, status, view))),
        found.length === 0 && h("p", {}, "No volume matches the filter."),
        found.length > view.limit && h("footer", {}, `${view.limit} of ${found.length} volumes`,
            h("button", { type: "button", onclick: () => view.update({ limit: view.limit + PAGE_SIZE }) }, "Show more")),
    ], filter);
}

/** @param {Volume} volume @param {string} filter */
function matches(volume, filter) {
    const text = [volume.name, volume.state, ...volume.members.map(member => member.node)].join(" ").toLowerCase();
    return filter.toLowerCase().split(/\s+/).every(word => text.includes(word));
}

/** @param {Volume} volume @param {import("./status.js").Status} status @param {View} view */
function rows(volume, status, view) {
    // Two sets of nodes may each have a volume of this name.
    const key = JSON.stringify([volume.name, ...volume.members.map(member => member.node)]);
    const isExpanded = view.expanded.has(key);
    const toggle = () => {
        if (!view.expanded.delete(key)) view.expanded.add(key);
        view.update({});
    };
    const cells = [
        h("button", { type: "button", class: "toggle", "aria-expanded": String(isExpanded), onclick: toggle }, volume.name),
        state(volume.health, volume.state),
        volume.size !== null && size(volume.size),
        volume["in-use-on"].join(", "),
        copies(volume),
        survives(volume),
    ];
    return [
        row(key, COLUMNS, cells, actionButton(snapshot(volume, status), view)),
        isExpanded ? h("tr", { key: `${key} details`, class: "details" }, h("td", { colspan: COLUMNS.length + 1 }, details(volume))) : [],
    ];
}

/** @param {Volume} volume */
function copies(volume) {
    return [
        `${volume["current-copies"]} of ${volume.copies}`,
        volume.since && volume["current-copies"] < volume.copies ? h("span", { class: "muted" }, ` since ${moment(volume.since)}`) : null,
        resyncs(volume),
    ];
}

/** @param {Volume} volume */
export function resyncs(volume) {
    return volume.resyncs.map(({ from, to, percent, "seconds-left": left }) => bar(`Resync of ${volume.name} to ${to}`, percent,
        `${from} → ${to}: ${percent} %${left === null ? "" : `, ${duration(left)} left`}`));
}

/** @param {Volume} volume */
function survives(volume) {
    if (!["ok", "degraded"].includes(volume.state)) return null;
    return volume["cannot-lose"].length === 0 ? "any node" : `not ${volume["cannot-lose"].join(", ")}`;
}

/** @param {Volume} volume */
function details(volume) {
    const member = one => {
        if (one["has-disk"]) return state(one.current ? "ok" : "warning", one.disk + (one.current ? "" : ", not current"));
        return state("idle", one.disk === "Diskless" ? "Diskless" : `${one.disk}, no disk`);
    };
    return [
        h("dl", {},
            volume.members.map(one => h("div", {}, h("dt", {}, one.node), h("dd", {}, member(one)))),
            h("div", {}, h("dt", {}, "Guarantee"), h("dd", {}, volume.guaranteed ? "yes" : "no"))),
        volume.problems.map(problem),
    ];
}
