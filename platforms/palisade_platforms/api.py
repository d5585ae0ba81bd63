"""The client of the managers' HTTP API (docs/api.md)."""

from __future__ import annotations

import json
import re
import ssl
import time
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from . import Error
from .settings import Settings

PORT = 7787
CONNECT_TIMEOUT = 5
# A manager waits up to 50 s for the nodes.
RESPONSE_TIMEOUT = 60
# Long enough for an election, or for the restart of a manager.
MAJORITY_TIMEOUT = 20
BUSY_TIMEOUT = 600
RETRY_INTERVAL = 1
UNFINISHED = ("queued", "running")


class Unavailable(Error):
    """No manager with a majority has answered. A job that was sent may still take effect."""


class Busy(Error):
    """The volume has another unfinished job."""


class JobFailed(Error):
    """A job has ended without success, and is not resumed."""


class Client:
    """Sends each request to a manager that has a majority. Threads can share it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._preferred = settings.managers[0]

    def get(self, path: str) -> Any:
        return self._request(path, None)

    def run(self, action: str, **fields: object) -> None:
        """Runs a job to its end. It may be sent twice, if a response is lost."""
        body = {"action": action, **{key.replace("_", "-"): value for key, value in fields.items() if value is not None}}
        deadline = time.monotonic() + BUSY_TIMEOUT
        while True:
            try:
                job = self._wait(self._request("jobs", json.dumps(body)))
                break
            except Busy:
                if time.monotonic() > deadline:
                    raise
                time.sleep(RETRY_INTERVAL)
        if job["state"] != "done":
            output = "; ".join(line.strip() for line in job["output"])
            raise JobFailed(f"{output} (job {job['id']} {job['state']}: {job['command']})")

    def wait_for_jobs(self, volume: str) -> None:
        for job in self.get("jobs"):
            if volume in job["volumes"]:
                self._wait(job)

    def _wait(self, job: Any) -> Any:
        # No timeout: a copy takes as long as its data needs, and the managers end a job that cannot continue.
        while job["state"] in UNFINISHED:
            job = self.get(f"jobs/{job['id']}/wait")
        return job

    def _request(self, path: str, body: str | None) -> Any:
        context, token = self._credentials()
        deadline = time.monotonic() + MAJORITY_TIMEOUT
        while True:
            failures = []
            for manager in dict.fromkeys([self._preferred, *self._settings.managers]):
                try:
                    with closing(HTTPSConnection(manager, PORT, timeout=CONNECT_TIMEOUT, context=context)) as connection:
                        connection.connect()
                        connection.sock.settimeout(RESPONSE_TIMEOUT)
                        # Without a majority, a manager answers from its own copy, which may lack a volume or a job.
                        if body is None and not _exchange(connection, token, "group", None)["writable"]:
                            raise Unavailable("no majority")
                        result = _exchange(connection, token, path, body)
                    self._preferred = manager
                    return result
                except (OSError, HTTPException, json.JSONDecodeError, Unavailable) as error:
                    failures.append(f"{manager}: {error}")
            if time.monotonic() > deadline:
                raise Unavailable(f"no manager is available ({'; '.join(failures)}); see 'palisade manager status'")
            time.sleep(RETRY_INTERVAL)

    def _credentials(self) -> tuple[ssl.SSLContext, str]:
        """Reads the files each time, so that they can be replaced under a running service."""
        ca_file, token_file = self._settings.ca_file, self._settings.token_file
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            context.load_verify_locations(ca_file)
        except OSError as error:
            raise Error(f"cannot load certificates from {ca_file}: {error.strerror}") from error
        try:
            token = Path(token_file).read_bytes().strip()
        except OSError as error:
            raise Error(f"cannot read the token from {token_file}: {error.strerror}") from error
        # http.client would quote an invalid header in its error.
        if not re.fullmatch(b"[!-~]+", token):
            raise Error(f"{token_file} must contain only the output of 'palisade manager token create NAME --admin'")
        return context, token.decode()


def _exchange(connection: HTTPSConnection, token: str, path: str, body: str | None) -> Any:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request("GET" if body is None else "POST", f"/v1/{path}", body, headers)
    response = connection.getresponse()
    result = json.load(response)
    if response.status >= 300:
        raise {409: Busy, 503: Unavailable}.get(response.status, Error)(result["message"])
    return result
