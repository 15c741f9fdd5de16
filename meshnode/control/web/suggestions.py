"""What the form for adding a database suggests: applications, and a file's mode, companions and name in the mesh."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Final

from meshnode.api.views.common import AvailableDatabaseView, Status
from meshnode.errors import UsageError
from meshnode.features.adoption.profiles import catalog
from meshnode.features.adoption.profiles.applications import FoundDatabase, application_of, find_databases

ROW_OPTIONS: Final = ("profile", "local", "small-ids")  # the form's fields that do not apply to a whole file
_NAME_CHARACTERS: Final = 30


def unadopted_databases(status: Status) -> list[FoundDatabase]:
    """Return the databases of known applications that do not sync here yet. This blocks."""
    adopted = {os.path.realpath(each.database) for each in status.files}
    return [each for each in find_databases() if os.path.realpath(each.path) not in adopted]


def database_at(path: str, found: Sequence[FoundDatabase]) -> FoundDatabase | None:
    return next((each for each in found if os.path.realpath(each.path) == os.path.realpath(path)), None)


def is_same_application(theirs: AvailableDatabaseView, ours: FoundDatabase) -> bool:
    application = application_of(theirs.file_name, theirs.schema, theirs.profile)
    return application == ours.application if application else theirs.file_name == PurePath(ours.path).name


def with_usual_options(chosen: Mapping[str, str], ours: FoundDatabase, status: Status) -> dict[str, str]:
    """Fill in the form's empty fields: as the other devices sync this application, or else as is usual for it."""
    name, application, companions = chosen["schema"], ours.application, ours.companions
    same = [each for each in status.available if (each.schema == name if name else is_same_application(each, ours))]
    if len({each.schema for each in same}) > 1:
        raise UsageError(f"your other devices have several {application.title} databases: choose Add here beside one")
    if same:  # a further companion would pause the other devices
        companions = [each for each in companions if PurePath(each).name in same[0].companions]
    usual = {"schema": same[0].schema if same else _unused_name(application.name, status)}
    is_usually_whole = same[0].whole if same else not catalog.is_name(application.name)
    if chosen["whole"] == "yes" or (is_usually_whole and not any(map(chosen.get, ("whole", *ROW_OPTIONS)))):
        usual |= {"whole": "yes", "companions": "\n".join(companions)}
    return {field: value or usual.get(field, "") for field, value in chosen.items()}


def name_for(status: Status, path: str, whole: bool | None) -> str:
    """Name a database as the mesh names one with its file name, or else after its file. Return "" for the default."""
    file, is_whole = PurePath(path), _modes(status)
    if any(each.database == path for each in status.files):
        return ""
    if same := [each.schema for each in status.available if each.file_name == file.name]:
        return same[0]
    is_taken = "main" in is_whole and (whole or is_whole["main"])  # only databases that sync by rows share a name
    return _unused_name(re.sub(r"[\W_]+", "-", file.stem)[:_NAME_CHARACTERS].lower(), status) if is_taken else ""


def _modes(status: Status) -> dict[str, bool]:
    """Return whether each database of the mesh syncs whole, by its name."""
    return {each.schema: each.whole for each in status.files} | {each.schema: each.whole for each in status.available}


def _unused_name(stem: str, status: Status) -> str:
    taken = _modes(status)
    return next(name for name in (stem, *(f"{stem}-{at + 2}" for at in range(len(taken)))) if name not in taken)
