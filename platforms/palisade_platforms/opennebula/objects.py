"""Reads OpenNebula's XML descriptions of datastores, images and virtual machines."""

from __future__ import annotations

import base64
import re
from xml.etree.ElementTree import Element, ParseError, fromstring

from .. import Error
from ..command import number, run
from ..settings import Settings
from ..volumes import Volumes


def decode(dump: str) -> Element:
    try:
        return fromstring(base64.b64decode(dump))
    except (ValueError, ParseError) as error:
        raise Error(f"expected XML in Base64 on standard input: {error}") from error


def show(program: str, object_id: int) -> Element:
    try:
        return fromstring(run(program, "show", "-x", str(object_id)))
    except ParseError as error:
        raise Error(f"invalid output of '{program} show -x {object_id}': {error}") from error


def child(parent: Element, path: str) -> Element:
    if (found := parent.find(path)) is None:
        raise Error(f"{parent.tag} has no {path}")
    return found


def integer(parent: Element, path: str) -> int:
    return number(parent.findtext(path, ""), path)


def volumes_of(datastore: Element) -> Volumes:
    values = {attribute.tag.removeprefix("PALISADE_").lower(): attribute.text or ""
              for attribute in child(datastore, "TEMPLATE") if attribute.tag.startswith("PALISADE_")}
    return Volumes(Settings.parse(values, "one"), snapshot_pattern="[0-9]+")


def new_key(image: Element) -> str:
    """IDs start again in a new or restored database. With the time, such an image cannot get an older one's volume."""
    return f"image-{integer(image, 'ID')}-{integer(image, 'REGTIME')}"


def source_key(volumes: Volumes, source: str) -> str:
    """Returns the key in an image's SOURCE, which an image template can set to anything."""
    if not (found := re.fullmatch(rf"{volumes.settings.prefix}\.(image-[0-9]+-[0-9]+)", source)):
        raise Error(f"{source!r} was not created by this datastore")
    return found[1]
