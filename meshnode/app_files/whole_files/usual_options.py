"""How a new file syncs unless the user says otherwise: as on the other devices, or as suits its application."""

from collections.abc import Sequence
from pathlib import Path, PurePath

from msgspec import Struct

from meshnode.api.views.common import AvailableDatabaseView, Status
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.profiles.applications import FoundDatabase, application_of
from meshnode.errors import UsageError


class UsualOptions(Struct, frozen=True, kw_only=True):
    is_new: bool = True  # it is not adopted now
    whole_names: set[str] = set()  # under which only other devices sync a whole file
    whole: bool = False  # otherwise it syncs rows, if it has a profile or another device does so
    mesh_name: str | None = None  # the name that it has on the other devices
    own_name: str | None = None  # an unused name, after its application
    companions: list[str] = []  # for a whole file
    risk: str = ""  # how its application can lose data even so

    def with_companions(self, given: Sequence[Path]) -> list[Path]:
        """Add the usual companions to the user's, who may keep one of them in another folder."""
        names = {each.name for each in given}
        return [*given, *(each for each in map(Path, self.companions) if each.name not in names)]


def of_unknown_file(path: PurePath, schema: str, status: Status) -> UsualOptions:
    """Follow the devices that sync a whole file with the same file name, under the user's `schema` if any."""
    same = (each for each in status.available if each.file_name == path.name and schema in ("", each.schema))
    return UsualOptions(whole=any(each.whole for each in same))


def of_application(ours: FoundDatabase, schema: str, status: Status) -> UsualOptions:
    """Return the options for a known application's database. `schema` is the name that the user has given, or ""."""
    application = ours.application
    if schema:
        same = [each for each in status.available if each.schema == schema]
    else:
        same = [each for each in status.available if is_same_application(each, ours)]
    if len({each.schema for each in same}) > 1:
        raise UsageError(
            f"your other devices have several {application.title} databases: choose Add here beside one, or name it "
            "with `--schema`"
        )
    if same:
        theirs = same[0]
        companions = ours.companions
        if theirs.file_name or not theirs.whole:  # a further companion would pause the other devices
            companions = [each for each in companions if PurePath(each).name in theirs.companions]
        return UsualOptions(whole=theirs.whole, mesh_name=theirs.schema, companions=companions, risk=application.risk)
    return UsualOptions(
        whole=application.whole or not catalog.is_name(application.name),
        own_name=unused_name(application.name, status),
        companions=ours.companions,
        risk=application.risk,
    )


def is_same_application(theirs: AvailableDatabaseView, ours: FoundDatabase) -> bool:
    if theirs.whole and not theirs.file_name:  # its first version has yet to arrive
        return theirs.schema.partition("-")[0] == ours.application.name
    application = application_of(theirs.file_name, theirs.schema, theirs.profile)
    return application == ours.application if application else theirs.file_name == PurePath(ours.path).name


def modes(status: Status) -> dict[str, bool]:
    """Return whether each database of the mesh syncs whole, by its name."""
    return {each.schema: each.whole for each in status.files} | {each.schema: each.whole for each in status.available}


def unused_name(stem: str, status: Status) -> str:
    taken = modes(status)
    return next(name for name in (stem, *(f"{stem}-{at + 2}" for at in range(len(taken)))) if name not in taken)
