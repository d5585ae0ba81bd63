// Sizes, durations, times, lists and commands, in the form that the command line uses.

/** @param {number} bytes */
export function size(bytes) {
    const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
    const value = bytes / 1024 ** power;
    return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
    if (seconds < 120) return `${seconds} s`;
    if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
    return `${Math.round(seconds / 3600)} h`;
}

/** The time of day, and the date unless it is today. @param {number} seconds Since 1970. */
export function moment(seconds) {
    const then = new Date(seconds * 1000);
    const date = then.toDateString() === new Date().toDateString() ? {} : { month: "short", day: "numeric" };
    return then.toLocaleString(undefined, { ...date, hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
}

/** The first few of a list. @param {string[]} names */
export function some(names) {
    return names.length > 3 ? `${names.slice(0, 3).join(", ")} and ${names.length - 3} more` : names.join(", ");
}

/** For display only; quoted, so that it is safe to paste into a shell. @param {string[]} argv */
export function commandLine(argv) {
    return argv.map(word => /^[\w.+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`).join(" ");
}
