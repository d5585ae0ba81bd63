// The page as a whole: the summary and the sections, or the reason why there is no status.

import { backups } from "./backups.js";
import { h } from "./dom.js";
import { moment } from "./format.js";
import { jobs } from "./jobs.js";
import { nodes } from "./nodes.js";
import { picture } from "./picture.js";
import { problems } from "./problems.js";
import { services } from "./services.js";
import { volumes } from "./volumes.js";
import { alert, state } from "./widgets.js";

/** @typedef {import("./poller.js").Poller} Poller */

const HEALTH = { ok: "OK", warning: "Warning", critical: "Critical", unknown: "Unknown" };

/** @param {Poller} poller @param {import("./main.js").View} view */
export function page(poller, view) {
    const { report, isStale } = poller;
    return [
        h("header", {}, h("h1", {}, "Palisade"),
            h("p", { id: "summary", role: "status" }, report && (isStale ? state("idle", "Unknown") : summary(report.status)))),
        h("div", { id: "notices" }, report && isStale && staleNotice(poller),
            report?.status.obstacle && alert("warning", "Services cannot fail over safely", h("p", {}, report.status.obstacle)),
            view.tasks.map(task => task.notice())),
        report
            // A disabled fieldset would take the focus from its buttons. The commands do their own checks.
            ? h("div", { id: "status", class: isStale && "stale" },
                h("div", { class: "overview" }, picture(report.status), problems(report.status)),
                jobs(report, view), services(report, view), volumes(report, view), backups(report, view), nodes(report, view))
            : h("section", { id: "empty", class: "card", role: "status" }, withoutStatus(poller.failure)),
    ];
}

/** As the first line of `palisade status`. @param {import("./status.js").Status} status */
function summary(status) {
    const count = (all, isGood, what) => all.length > 0 && `${all.filter(isGood).length} of ${all.length} ${what}`;
    const counts = [
        count(status.nodes, node => node.state === "up" || node.health === "ok", "nodes up"),
        count(status.services, service => service.state === "running", "services running"),
        count(status.volumes, volume => volume.state === "ok" && volume["cannot-lose"].length === 0, "volumes redundant"),
    ];
    return state(status.health, [h("strong", {}, `${HEALTH[status.health]}: `), counts.filter(Boolean).join(", ")]);
}

/** @param {Poller} poller */
function staleNotice({ failure, readAt }) {
    const age = h("p", {}, `What follows is from ${moment(readAt / 1000)} and may be out of date.`);
    return failure
        ? alert("critical", "Cannot read the status", h("pre", {}, failure.message), age)
        : alert("warning", "Waiting for the current status", age);
}

/** @param {import("./status.js").Failure | null} failure */
function withoutStatus(failure) {
    const say = (title, text, detail) => [h("h2", {}, title), h("p", {}, text), detail && h("pre", {}, detail)];
    switch (failure?.kind) {
    case undefined:
        return h("p", {}, "Reading the status…");
    case "no-access":
        return say("Administrative access is required",
            "Palisade asks the other nodes as root. Select “Limited access” at the top of the window to turn it on.");
    case "not-installed":
        return say("Palisade is not installed", "Install the package palisade on this server.");
    case "not-configured":
        return say("No volumes and no cluster", "Create a replicated volume in a terminal, and it appears here:",
            "palisade volume create web --size 10G --on alice,bob --tiebreaker charlie");
    default:
        return say("Cannot read the status", "The page keeps trying.", failure.message);
    }
}
