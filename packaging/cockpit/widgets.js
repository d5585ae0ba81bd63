// The parts that several sections share.

import { h } from "./dom.js";

/**
 * @typedef {import("./dom.js").Content} Content
 * @typedef {import("./status.js").Health | "busy" | "idle"} Tone
 */

// Each tone has its own shape, so that none depends on colour. The paths fill 16 by 16 units.
const DISC = "M8 0a8 8 0 1 0 0 16A8 8 0 0 0 8 0z";
const ICONS = {
    ok: `${DISC}M3.5 8.4l1.3-1.3 2 2 4.4-4.4 1.3 1.3-5.7 5.7z`,
    warning: "M8 .5l8 14.5H0zM7 5.5v5h2v-5zM7 11.5v2h2v-2z",
    critical: "M4.7 0h6.6L16 4.7v6.6L11.3 16H4.7L0 11.3V4.7zM5.5 4.2L4.2 5.5 6.7 8l-2.5 2.5 1.3 1.3L8 9.3l2.5 2.5 1.3-1.3L9.3 8l2.5-2.5-1.3-1.3L8 6.7z",
    busy: `${DISC}M3.5 7h5V4l4.3 4-4.3 4V9h-5z`,
    idle: `${DISC}M4 7h8v2H4z`,
};

/** @param {Tone} tone @param {Record<string, any>} props */
export function icon(tone, props = {}) {
    return h("svg", { class: `icon ${tone}`, viewBox: "0 0 16 16", width: 16, height: 16, "aria-hidden": "true", ...props },
        h("path", { d: ICONS[tone] ?? ICONS.idle }));
}

/** @param {Tone} tone @param {Content} text */
export function state(tone, text) {
    return h("span", { class: "state" }, icon(tone), h("span", {}, text));
}

/** @param {Tone} tone @param {string} title @param {Content[]} body */
export function alert(tone, title, ...body) {
    return h("div", { class: `alert ${tone}`, role: tone === "critical" ? "alert" : "status" },
        h("strong", {}, state(tone, title)), body);
}

/** @param {string} id @param {string} title @param {Content} body @param {Content} tools */
export function card(id, title, body, tools = null) {
    return h("section", { key: id, id, class: "card", "aria-labelledby": `${id}-title` },
        h("header", {}, h("h2", { id: `${id}-title` }, title), tools), body);
}

/** The last column holds the actions. @param {string[]} columns @param {Content} rows */
export function table(columns, rows) {
    const head = [...columns, h("span", { class: "visually-hidden" }, "Actions")];
    return h("table", {}, h("thead", {}, h("tr", {}, head.map(title => h("th", { scope: "col" }, title)))), h("tbody", {}, rows));
}

/**
 * Each cell carries the title of its column, which a narrow window shows beside it.
 * @param {string} key @param {string[]} columns @param {Content[]} cells @param {Content} action
 */
export function row(key, columns, [name, ...cells], action) {
    return h("tr", { key }, h("th", { scope: "row" }, name),
        cells.map((cell, index) => h("td", { "data-label": columns[index + 1] }, h("div", {}, cell || "–"))),
        h("td", { class: "actions" }, action));
}

/** @param {import("./actions.js").Action} action @param {import("./main.js").View} view */
export function actionButton(action, view) {
    return h("button", { type: "button", "aria-label": action.title, onclick: () => view.confirm(action) }, action.verb);
}

/** @param {string} label @param {number} percent @param {Content} text */
export function bar(label, percent, text) {
    return h("div", { class: "bar" }, h("progress", { max: 100, value: percent, "aria-label": label }), h("span", {}, text));
}
