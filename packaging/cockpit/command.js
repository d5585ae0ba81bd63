// Runs programs through Cockpit. Arguments are always an array: no shell parses them.

/**
 * @typedef {object} Result
 * @property {number | null} exitStatus Null if it did not start or did not exit by itself.
 * @property {string | null} problem Cockpit's code for that, such as `not-found`.
 * @property {string} output
 * @property {string} error Standard error, or Cockpit's message.
 */

/**
 * Runs a program as root. The promise is never rejected.
 * @param {string[]} argv
 * @param {{timeoutMs?: number, onOutput?: (output: string) => void}} options `onOutput` also gets standard error.
 * @returns {Promise<Result>}
 */
export function run(argv, { timeoutMs, onOutput } = {}) {
    return new Promise(resolve => {
        let output = "";
        const process = cockpit.spawn(argv, { superuser: "require", err: onOutput ? "out" : "message" });
        const timer = timeoutMs && setTimeout(() => process.close("timeout"), timeoutMs);
        const finish = (exitStatus, problem, error) => {
            clearTimeout(timer);
            resolve({ exitStatus, problem, output, error });
        };
        // Streamed, because `palisade status` prints its result also when its exit status is not 0.
        process.stream(data => {
            output += data;
            onOutput?.(output);
        });
        process.then(
            () => finish(0, null, ""),
            failure => finish(failure.exit_status ?? null, failure.problem ?? null, failure.message ?? ""),
        );
    });
}

/**
 * Wraps a command so that it finishes even if the page is closed. Cockpit then terminates its child and closes the pipes:
 * setsid takes the signal, and tee the broken pipe.
 * @param {string[]} argv
 * @returns {string[]}
 */
export function detached(argv) {
    const script = 'set -o pipefail; "$@" </dev/null 2>&1 | tee -p /dev/null';
    return ["setsid", "--fork", "--wait", "bash", "--norc", "-c", script, "bash", ...argv];
}
