"""What the form for adding a database suggests: applications, and a file's mode, companions and name in the mesh."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path, PurePath
from typing import Final

from meshnode.api.views.common import Status
from meshnode.app_files.adoption.profiles.applications import FoundDatabase, find_databases, recognize
from meshnode.app_files.whole_files import usual_options

ROW_OPTIONS: Final = ("profile", "local", "small-ids")  # the form's fields that do not apply to a whole file
_NAME_CHARACTERS: Final = 30


def unadopted_databases(status: Status) -> list[FoundDatabase]:
    """Return the known applications' databases that are safe to sync, and do not sync here yet. This blocks."""
    adopted = {os.path.realpath(each.database) for each in status.files}
    offered = (each for each in find_databases() if not each.application.risk)
    return [each for each in offered if os.path.realpath(each.path) not in adopted]


def unadopted_at(path: str, schema: str, status: Status) -> FoundDatabase | None:
    """Return the known application's database at a path, unless it syncs here already. This blocks."""
    if any(os.path.realpath(each.database) == os.path.realpath(path) for each in status.files):
        return None
    return recognize(Path(path), schema)


def with_usual_options(chosen: Mapping[str, str], ours: FoundDatabase, status: Status) -> dict[str, str]:
    """Fill in the form's empty fields: as the other devices sync this application, or else as is usual for it."""
    usual = usual_options.of_application(ours, chosen["schema"], status)
    fields = {"schema": usual.mesh_name or usual.own_name or ""}
    if chosen["whole"] == "yes" or (usual.whole and not any(map(chosen.get, ("whole", *ROW_OPTIONS)))):
        fields |= {"whole": "yes", "companions": "\n".join(usual.companions)}
    return {field: value or fields.get(field, "") for field, value in chosen.items()}


def name_for(status: Status, path: str, whole: bool | None) -> str:
    """Name a database as the mesh names one with its file name, or else after its file. Return "" for the default."""
    file, is_whole = PurePath(path), usual_options.modes(status)
    if any(each.database == path for each in status.files):
        return ""
    if same := [each.schema for each in status.available if each.file_name == file.name]:
        return same[0]
    is_taken = "main" in is_whole and (whole or is_whole["main"])  # only databases that sync by rows share a name
    stem = re.sub(r"[\W_]+", "-", file.stem)[:_NAME_CHARACTERS].lower()
    return usual_options.unused_name(stem, status) if is_taken else ""
