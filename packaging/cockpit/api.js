// Calls the manager of this node through Cockpit. docs/api.md documents the requests.

/**
 * @typedef {object} ApiError
 * @property {string} code That of the API, or `access-denied`. No manager is `unavailable`, and no answer is `unconfirmed`.
 * @property {string} message
 */

const SOCKET = "/run/palisade/manager/api.sock";
// The manager may wait 20 s for a leader, and as long again for a commit.
const TIMEOUT_MS = 60_000;

/**
 * Sends a request as root. The promise is never rejected.
 * @param {"GET" | "POST"} method @param {string} path @param {object} [body]
 * @returns {Promise<{value?: any, error?: ApiError}>}
 */
export async function call(method, path, body) {
    // Without it, the history would name root for every user.
    const user = await cockpit.user().then(({ name }) => name.replace(/[^!-~]/g, "?"), () => "root");
    return new Promise(resolve => {
        const request = cockpit.http(SOCKET, { superuser: "require" })
            .request({ method, path, headers: { "palisade-user": user }, body: body ? JSON.stringify(body) : "" });
        const timer = setTimeout(() => request.close("timeout"), TIMEOUT_MS);
        const finish = (failure, text) => {
            clearTimeout(timer);
            try {
                resolve(failure ? { error: failure.status ? JSON.parse(text) : errorOf(failure.problem) } : { value: JSON.parse(text) });
            } catch {
                resolve({ error: errorOf("invalid JSON") });
            }
        };
        request.then(text => finish(null, text), finish);
    });
}

/** Only a connection that was never made proves that nothing has changed. @param {string} problem @returns {ApiError} */
function errorOf(problem) {
    if (problem === "not-found") return { code: "unavailable", message: "The manager of this node is not running." };
    if (problem === "access-denied") return { code: problem, message: "Administrative access is required." };
    return { code: "unconfirmed", message: `The manager has not answered (${problem}).` };
}
