// The table of backups: those with a fault first, then the oldest.

import { backUp } from "./actions.js";
import { h } from "./dom.js";
import { duration, moment } from "./format.js";
import { actionButton, card, row, state, table } from "./widgets.js";

const COLUMNS = ["Volume", "State", "Last good backup", "Every", "Last verified", "Repository"];
const ROWS_MAX = 20;

/** @param {import("./status.js").Report} report @param {import("./main.js").View} view */
export function backups({ status }, view) {
    const all = status.volumes.filter(volume => volume.backup).map(volume => ({ volume, fault: faultOf(volume.backup) }));
    if (all.length === 0) return null;
    all.sort((one, other) => !one.fault - !other.fault || one.volume.backup["last-success"] - other.volume.backup["last-success"]);
    const rows = all.slice(0, ROWS_MAX).map(({ volume, fault }) => {
        const { repository, interval, "last-success": success, "last-verify": verified } = volume.backup;
        return row(JSON.stringify([volume.name, ...volume.members.map(member => member.node)]), COLUMNS, [
            volume.name, state(fault ? "warning" : "ok", fault ?? "ok"),
            success && moment(success), interval && duration(interval), verified && moment(verified), repository,
        ], actionButton(backUp(volume, status), view));
    });
    const more = all.length > ROWS_MAX ? `; ${ROWS_MAX} are shown` : "";
    return card("backups", "Backups",
        [table(COLUMNS, rows), h("footer", {}, `${all.length} of ${status.volumes.length} volumes have backup settings${more}`)]);
}

/** The section Problems has the details. @param {import("./status.js").Backup} backup */
function faultOf(backup) {
    if (backup.damage) return "damaged";
    if (backup.error) return "failed";
    if (backup["verify-error"]) return "verification failed";
    if (backup.deadline && backup.deadline * 1000 < Date.now()) return "overdue";
    if (!backup["last-success"]) return "none yet";
    if (backup["retention-error"]) return "retention failed";
    return backup.proven ? null : "unproven";
}
