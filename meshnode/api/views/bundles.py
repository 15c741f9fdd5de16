"""Progress and results of bundle export and import."""

import msgspec

from meshnode.api.views.common import View


class ExportView(View, frozen=True, kw_only=True):
    """The progress of a bundle export. `done` is true once the file is sealed and on disk under its final name."""

    file: str
    done: bool = False
    site: str = ""  # the recipient; empty for any member
    name: str = ""
    start: int = 0  # log position that the recipient is known to have reached; 0 for a full export
    events: int = 0
    records: int = 0
    answered: int = 0  # requests that it answers
    frames: int = 0
    bytes: int = 0
    position: int = 0  # log position exported so far
    last: int = 0  # log position at which the export ends


class IntakeView(View, frozen=True, kw_only=True):
    """The progress of a bundle import. `done` is true once the whole file is imported."""

    file: str
    done: bool = False
    site: str  # the exporting site
    short: str
    name: str
    events: int = 0
    verdicts: dict[str, int] = msgspec.field(default_factory=dict)  # event counts by verdict, named as in notices
    records: int = 0  # new records
    records_dropped: int = 0
    records_rejected: int = 0
    frames: int = 0
    repeated: int = 0  # frames that had already been imported
    settled: bool = True  # nothing needs resending, so this device's next bundle acknowledges all of it
    gap: bool = False  # earlier data is missing and has been requested
    bytes: int = 0  # read so far
    size: int = 0
