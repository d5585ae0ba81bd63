// Holds the state of the page, and renders it after every change.

import { Task } from "./dialog.js";
import { render } from "./dom.js";
import { page } from "./page.js";
import { Poller } from "./poller.js";
import { followTheme } from "./theme.js";
import { PAGE_SIZE } from "./volumes.js";

/**
 * What the user has chosen, and the means to change it.
 * @typedef {object} View
 * @property {string} filter
 * @property {number} limit How many volumes are listed.
 * @property {Set<string>} expanded The keys of the volumes whose details are shown.
 * @property {Task[]} tasks
 * @property {(change: Partial<View>) => void} update
 * @property {(action: import("./actions.js").Action) => void} confirm
 */

const poller = new Poller(draw);

/** @type {View} */
const view = {
    filter: "",
    limit: PAGE_SIZE,
    expanded: new Set(),
    tasks: [],
    update(change) {
        Object.assign(view, change);
        draw();
    },
    confirm(action) {
        const task = new Task(action, () => {
            view.update({ tasks: view.tasks.filter(one => !one.isDismissed) });
            if (task.hasFinished && !task.isDismissed) poller.refresh();
        });
        view.tasks.push(task);
        task.show();
    },
};

function draw() {
    render(document.querySelector("main"), page(poller, view));
}

followTheme();
draw();
poller.refresh();
