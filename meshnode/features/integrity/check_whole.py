"""Check the files that sync whole, and that the store can rebuild their newest versions."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from meshnode.errors import BusyError, CodecError, DamagedError
from meshnode.features.integrity.findings import Findings
from meshnode.features.whole_files import pages, snapshots, state, status, version_table
from meshnode.features.whole_files.state import Defect
from meshnode.home.temp_folders import scratch_folder
from meshnode.model.membership import Membership
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.whole_files import WholeFile


def check_whole_files(tx: Tx, home: Path, membership: Membership, findings: Findings) -> None:
    """Check every whole file. Changes that are not in a version yet, and conflicts, are not differences."""
    problems = status.lasting_problems(tx, home, membership)
    for file in whole_files.read_all(tx):
        path = str(home / file.path)
        for fault in filter(None, (problems.get(path) or _file_fault(tx, home, file), _version_fault(tx, file))):
            findings.add_difference("", path, fault)


def _file_fault(tx: Tx, home: Path, file: WholeFile) -> str:
    """Read a file, to find the damage that leaves its stamp as it was."""
    path, known = home / file.path, state.load(tx, file)
    with scratch_folder(home) as folder, suppress(BusyError):
        reading = snapshots.take(path, folder / "copy", lambda _done, _total: None)
        if isinstance(reading, Defect):
            return "" if known.base is None else status.defect_text(reading)
        is_unwritten = snapshots.stamp_of(path) == known.stamp
        if is_unwritten and not isinstance(known.reading, Defect) and reading.digest != known.reading.digest:
            return status.defect_text(Defect.DAMAGED)
    return ""


def _version_fault(tx: Tx, file: WholeFile) -> str:
    graph = version_table.read(tx, file.schema).graph
    for head in graph.heads:
        chain = graph.chain_of(head, stored=True)
        try:
            if chain and pages.digest_of(version_table.chunks_of(tx, chain)) != head.digest:
                return f"version {head.id} does not match its digest"
        except CodecError as error:
            return f"version {head.id} cannot be used, because {error}"
        except DamagedError:
            pass  # the check of the blobs reports it
    return ""
