"""Result types of the operations on adopted files."""

from msgspec import Struct

from meshnode.api.views.common import SuspectView


class AdoptedView(Struct, frozen=True, kw_only=True):
    """The database and tables that were adopted, or that a dry run would adopt."""

    database: str
    tables: list[str]
    signed: int  # events created from existing rows
    readable_by_others: bool = False  # other local users can read the file
    local: dict[str, str] = {}  # tables that do not sync, with reasons
    changes: list[str] = []  # what adoption changes in the file
    backup: str = ""  # the copy that was made first
    waiting: str = ""  # why the file does not sync yet
    warnings: list[str] = []
    dry_run: bool = False
    question: str = ""  # as in `AdoptedFileView`; a dry run gives "name", or "existing" if worth answering in advance
    suspects: list[SuspectView] = []
    profile: str = ""  # the name of the application profile in effect
    roots: dict[str, str] = {}  # this device's folder for each root in the profile's `paths`; empty if it has none
    creates: list[str] = []  # the patterns of the tables that other members may create in the file
    folders: list[str] = []  # the application's files, which need a file-sync tool
    ignore: list[str] = []  # the lines that keep such a tool off the database
    whole: bool = False  # the file syncs as a unit, so no tables are listed
    companions: list[str] = []  # the files that sync with a whole file
    new_files: list[str] = []  # a whole file or companions that do not exist, and come from another device
    nearby: list[str] = []  # other databases in its folder, which may belong with it
    schema: str = ""  # its name in the mesh
    similar: str = ""  # with a dry run's question "name": the database that it may belong to instead
    mesh_file_name: str = ""  # the name of the whole file that the mesh already has under this schema
    whole_recommended: bool = False  # it is new, has no profile and syncs nowhere else, so `whole` must be given


class ReleasedView(Struct, frozen=True, kw_only=True):
    """The database and tables that were released."""

    database: str
    tables: list[str]  # no longer replicated
