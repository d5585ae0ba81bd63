// One action from its confirmation to its result. The dialog is outside <main>, so polls never touch it.

import { h, render } from "./dom.js";
import { commandLine } from "./format.js";
import { perform } from "./perform.js";
import { alert } from "./widgets.js";

const PHASES = { running: ["busy", "Running…"], done: ["ok", "Done"], failed: ["critical", "Failed"], unknown: ["warning", "Result unknown"] };

let lastId = 0;

export class Task {
    isDismissed = false;

    /** @type {"asking" | "running" | "done" | "failed" | "unknown"} */
    #phase = "asking";
    #id = `task-${++lastId}`;
    #dialog = document.createElement("dialog");
    #output = "";
    #action;
    #value;
    #onChange;

    /** @param {import("./actions.js").Action} action @param {() => void} onChange */
    constructor(action, onChange) {
        this.#action = action;
        this.#value = action.field?.choices?.[0] ?? "";
        this.#onChange = onChange;
        this.#dialog.setAttribute("aria-labelledby", this.#id);
        // Enter opens the dialog, so a key that is held down must not confirm it.
        this.#dialog.onkeydown = event => {
            if (event.key === "Enter" && event.repeat) event.preventDefault();
        };
        this.#dialog.onclose = () => {
            // A resync can keep a command running for hours, so it continues behind a notice.
            if (this.#phase !== "running") {
                this.isDismissed = true;
                this.#dialog.remove();
            }
            onChange();
        };
        document.body.append(this.#dialog);
    }

    get hasFinished() {
        return this.#phase !== "asking" && this.#phase !== "running";
    }

    get #canStart() {
        return !this.#action.obstacle && (this.#phase === "asking" || this.#phase === "failed");
    }

    show() {
        this.#draw();
        this.#dialog.showModal();
        this.#onChange();
    }

    /** What the page shows while the dialog is closed. */
    notice() {
        if (this.#dialog.open || this.#phase === "asking") return null;
        const [tone, text] = PHASES[this.#phase];
        return h("div", { key: this.#id }, alert(tone, `${this.#action.title}: ${text}`,
            h("button", { type: "button", onclick: () => this.show() }, "Show output")));
    }

    async #start() {
        if (!this.#canStart) return;
        this.#phase = "running";
        this.#output = "";
        this.#draw();
        this.#dialog.querySelector(".close").focus();
        const onOutput = output => {
            this.#output = output;
            this.#draw();
        };
        const { phase, output } = await perform(this.#action, this.#value.trim(), onOutput);
        this.#phase = phase;
        this.#output = output;
        this.#draw();
        this.#onChange();
    }

    #draw() {
        const { title, text, verb, obstacle, argv, decline = "Cancel" } = this.#action;
        const canStart = this.#canStart;
        const onsubmit = event => {
            event.preventDefault();
            this.#start();
        };
        render(this.#dialog, h("form", { onsubmit },
            h("h2", { id: this.#id }, title),
            obstacle ? alert("warning", obstacle) : h("div", { class: "question" },
                h("p", {}, text), this.#field(canStart), h("code", { class: "muted" }, commandLine(argv(this.#value.trim())))),
            this.#phase !== "asking" && this.#result(),
            h("footer", {},
                canStart && h("button", { type: "submit", class: "primary" }, verb),
                h("button", { type: "button", class: "close", onclick: () => this.#dialog.close() },
                    canStart ? decline : "Close"))));
    }

    /** @param {boolean} isEnabled */
    #field(isEnabled) {
        if (!this.#action.field) return null;
        const { label, choices, placeholder } = this.#action.field;
        const onchange = event => {
            this.#value = event.target.value;
            this.#draw();
        };
        return h("label", {}, label, choices
            ? h("select", { disabled: !isEnabled, onchange }, choices.map(choice => h("option", { value: choice }, choice)))
            : h("input", { type: "text", disabled: !isEnabled, oninput: onchange, placeholder, spellcheck: "false" }));
    }

    #result() {
        const isRunning = this.#phase === "running";
        return alert(...PHASES[this.#phase],
            isRunning && h("progress", { "aria-label": "Running" }),
            this.#output && h("pre", { tabindex: 0 }, this.#output.trimEnd()),
            this.#phase === "unknown" && h("p", {}, "Check whether it has taken effect before you repeat it."),
            isRunning && h("p", {}, "The command continues if you close this dialog or the page."));
    }
}
