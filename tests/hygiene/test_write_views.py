"""Adoption and conflicts name the columns that a write has read. `engine/apply/local_changes.py` explains why."""

import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[2] / "meshnode"


@pytest.mark.parametrize(
    ("use", "modules"),
    [
        # Only `BoundTable.change` and the write-back build a view. `LocalChange.marked` starts from an empty one.
        (r"\bView\(", {"app_files/adoption/state/bindings.py", "review/conflicts/write_backs.py"}),
        # This function takes a change without a view for a write through the API, so these modules give each a view.
        (r"\bwrite_changes\(", {"review/conflicts/plans.py", "review/conflicts/write_backs.py"}),
        # A claim to have read a whole row covers the columns that this device lacks, so each needs a reason.
        (
            r"local_changes import \(?[\w\s,]*\b(EVERYTHING|CURRENT|API_VIEW|AllExcept)\b",
            {
                "app_files/adoption/authoring/comparison.py",  # it compares every column with what the file showed
                "app_files/adoption/authoring/row_changes.py",  # the store lacks the row
                "app_files/adoption/authoring/user_views.py",  # by `Comparison`
                "app_files/adoption/first_contact/former_keys.py",  # it ends a conflict with the row's last write
                "app_files/adoption/migrations/follow_up.py",  # it checks that the row has only fillers to lose
                "app_files/adoption/rounds/runtime_tables.py",  # it skips a row that may have an unseen write
                "app_files/adoption/state/bindings.py",  # it only passes on the caller's claim
                "app_files/adoption/state/views.py",  # lost values replace nothing
                "review/conflicts/plans.py",  # by `user_views`, or else the user reads the store itself
                "review/conflicts/write_backs.py",  # it repeats a delete, and leaves each later value unread
            },
        ),
    ],
    ids=["view", "write_changes", "everything"],
)
def test_no_other_module_assumes_that_an_author_saw_the_current_values(use, modules):
    paths = (
        path for package in ("app_files/adoption", "review/conflicts") for path in (SOURCE / package).rglob("*.py")
    )
    found = (path for path in paths if re.search(use, path.read_text(encoding="utf-8")))
    assert {path.relative_to(SOURCE).as_posix() for path in found} == modules
