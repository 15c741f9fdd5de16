"""Adoption and conflicts name the columns that a write has read. `engine/apply/local_changes.py` explains why."""

import re
from pathlib import Path

import pytest

FEATURES = Path(__file__).parents[2] / "meshnode" / "features"


@pytest.mark.parametrize(
    ("use", "modules"),
    [
        # Only `BoundTable.change` and the write-back build a view. `LocalChange.marked` starts from an empty one.
        (r"\bView\(", {"adoption/state/bindings.py", "conflicts/write_backs.py"}),
        # This function takes a change without a view for a write through the API, so these modules give each a view.
        (r"\bwrite_changes\(", {"conflicts/plans.py", "conflicts/write_backs.py"}),
        # A claim to have read a whole row covers the columns that this device lacks, so each needs a reason.
        (
            r"local_changes import \(?[\w\s,]*\b(EVERYTHING|CURRENT|API_VIEW|AllExcept)\b",
            {
                "adoption/authoring/comparison.py",  # it compares every column with what the file showed
                "adoption/authoring/row_changes.py",  # the store lacks the row
                "adoption/authoring/user_views.py",  # by `Comparison`
                "adoption/first_contact/former_keys.py",  # the row's last write is a side of the conflict that it ends
                "adoption/migrations/follow_up.py",  # it checks that the row has only fillers to lose
                "adoption/rounds/runtime_tables.py",  # it skips a row that may have an unseen write
                "adoption/state/bindings.py",  # it only passes on the caller's claim
                "adoption/state/views.py",  # lost values replace nothing
                "conflicts/plans.py",  # by `user_views`, or else the user reads the store itself
                "conflicts/write_backs.py",  # it repeats a delete, and leaves each later value unread
            },
        ),
    ],
    ids=["view", "write_changes", "everything"],
)
def test_no_other_module_assumes_that_an_author_saw_the_current_values(use, modules):
    paths = (path for package in ("adoption", "conflicts") for path in (FEATURES / package).rglob("*.py"))
    found = (path for path in paths if re.search(use, path.read_text(encoding="utf-8")))
    assert {path.relative_to(FEATURES).as_posix() for path in found} == modules
