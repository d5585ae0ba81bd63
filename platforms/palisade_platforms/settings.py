"""The settings that all drivers share. Each platform stores them in its own configuration."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from . import Error

DESCRIPTIONS = {
    "managers": "Nodes to send requests to, separated by commas.",
    "token_file": "File with an admin token of the API.",
    "ca_file": "File with the CA certificates of these nodes.",
    "prefix": "The driver uses only volumes whose names begin with this and a dot.",
    "replicas": "Number of copies of a new volume.",
    "pool": "Pool of new volumes. Required if a node has several.",
    "network": "Replication network, such as 10.0.1.0/24.",
    "sparse": "Whether volumes may exceed the free space.",
}


@dataclass(frozen=True)
class Settings:
    managers: list[str]
    token_file: str
    ca_file: str
    prefix: str
    replicas: int
    pool: str | None
    network: str | None
    sparse: bool

    @classmethod
    def parse(cls, values: Mapping[str, str], default_prefix: str) -> Settings:
        """Validates `values`, whose keys are those of DESCRIPTIONS."""
        if unknown := sorted(values.keys() - DESCRIPTIONS.keys()):
            raise Error(f"unknown setting {unknown[0]!r}; expected one of {', '.join(DESCRIPTIONS)}")

        def checked(key: str, pattern: str, expected: str, default: str = "") -> str:
            value = values.get(key) or default
            if not re.fullmatch(pattern, value, re.ASCII | re.IGNORECASE):
                # Without the value, which may be a token in the wrong place.
                raise Error(f"{'invalid' if value else 'missing'} setting '{key}'; expected {expected}")
            return value

        host = r"[\w-]{1,63}(\.[\w-]{1,63})*"
        return cls(
            managers=re.split(", *", checked("managers", f"{host}(, *{host})*", "node names, separated by commas")),
            token_file=checked("token_file", "/.+", "an absolute path"),
            ca_file=checked("ca_file", "/.+", "an absolute path"),
            prefix=checked("prefix", r"\w{1,16}", "up to 16 letters, digits and underscores", default_prefix),
            replicas=int(checked("replicas", "[2-7]", "a number from 2 to 7", "2")),
            pool=values.get("pool") or None,
            network=values.get("network") or None,
            sparse=checked("sparse", "yes|no|true|false", "yes or no", "no").lower() in ("yes", "true"),
        )
