// The table of services.

import { move } from "./actions.js";
import { actionButton, card, row, state, table } from "./widgets.js";

const COLUMNS = ["Name", "State", "Kind", "Node", "Address", "Replicas"];
const TONES = { running: "ok", stopped: "idle", starting: "busy", stopping: "busy" };

/** @param {import("./status.js").Report} report @param {import("./main.js").View} view */
export function services({ status }, view) {
    if (status.services.length === 0) return null;
    return card("services", "Services", table(COLUMNS, status.services.map(service => {
        const replicas = service.replicas.map(node =>
            service.unavailable.includes(node) ? `${node} (unavailable)` : service.failed.includes(node) ? `${node} (failed)` : node);
        const { name, kind, node, address } = service;
        return row(name, COLUMNS,
            [name, state(TONES[service.state] ?? "critical", service.state), kind, node, address, replicas.join(", ")],
            // In every state: a move passes through others, and the focus must be able to return to the button.
            actionButton(move(service), view));
    })));
}
