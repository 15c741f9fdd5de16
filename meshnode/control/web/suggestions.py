"""What the form for adding a database suggests: applications, and a file's mode, companions and name in the mesh."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from meshnode.api.views.common import Status
from meshnode.app_files.adoption.profiles.applications import FoundDatabase, find_databases, recognize
from meshnode.app_files.whole_files import usual_options

ROW_OPTIONS: Final = ("profile", "local", "small-ids")  # the form's fields that do not apply to a whole file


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
