"""The results and progress reports of backup and restore."""

from collections.abc import Callable, Iterable, Iterator

from meshnode.api.views.common import View

type Progress = Callable[[str, int, int], object]
"""Called with the name of a step, the bytes done and the step's total. An exception from it cancels the operation."""


class BackupView(View, frozen=True, kw_only=True):
    """A verified backup file."""

    file: str
    bytes: int
    created_ms: int  # 0 for an identity export, which has no date
    site: str
    short: str
    name: str
    events: int
    encrypted: bool  # whether the whole file is encrypted with a passphrase
    keys_protected: bool  # whether the keys in it have a passphrase of their own
    recovery_key: bool  # whether it contains the mesh's recovery key
    adopted: list[str]  # the adopted files that it contains
    left_out: dict[str, str]  # why it lacks each of the others, by path
    missing_blobs: int = 0  # large values and attachments that the device had not downloaded; set by `backup`
    recovery_key_left_out: bool = False  # the home has the key, but the file is not encrypted; set by `backup`
    older_backup: str = ""  # the new path of a replaced backup that may have a recovery key; set by `backup`


class RestoreView(BackupView, frozen=True, kw_only=True):
    """A backup and where it was restored, or would be in a dry run."""

    home: str
    database: str  # the first adopted file, or else the node's database
    dry_run: bool
    replaced: list[str]  # the existing files that require `force`
    kept: list[str]  # the folders that they were moved to
    unchanged: list[str]  # existing adopted files that stay, and are reconciled when the node runs


def no_progress(_step: str, _done: int, _total: int) -> None:
    """Do nothing. This is the default progress callback."""


def reporting(chunks: Iterable[bytes], progress: Progress, step: str, total: int) -> Iterator[bytes]:
    """Yield the chunks and report how many bytes have passed."""
    done = 0
    for chunk in chunks:
        yield chunk
        done += len(chunk)
        progress(step, done, total)
