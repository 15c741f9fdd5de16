"""Put the differences between two versions into words, for a conflict's card and for the timeline."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from meshnode.api.views.conflicts import CardField, TextPart
from meshnode.app_files.whole_files.differences import HIGHLIGHTS, SCHEMA, Changes
from meshnode.app_files.whole_files.versions import Content
from meshnode.model.formatting import first_names, pluralize, quoted

_HIGHLIGHTED_TABLES: Final = 4


def counted(changes: Mapping[str, Changes]) -> str:
    """Sum up the changes in a sentence or two."""
    totals = sum((Counter(dict(each.counts)) for each in changes.values()), Counter[str]())
    rows = _rows_text(totals)
    has_new_format = any(name.endswith(SCHEMA) for name in changes)
    upgrade = "The file's format has changed, as after an upgrade of the application." if has_new_format else ""
    return " ".join(filter(None, [rows and f"{rows}.", upgrade]))


def estimated(old: Content, new: Content) -> str:
    """Say what the tables' numbers of rows alone prove, or return ""."""
    totals = Counter[str]()
    for old_file, new_file in zip(old.files, new.files, strict=False):
        for table in old_file.rows.keys() | new_file.rows.keys():
            before, after = old_file.rows_in(table), new_file.rows_in(table)
            if before is not None and after is not None and before != after:
                totals["added" if after > before else "removed"] += abs(after - before)
    return f"At least {_rows_text(totals)}." if totals else ""


def fields(changes: Mapping[str, Changes]) -> list[CardField]:
    """Show the counts and some rows of each table."""
    return [CardField(column=name, parts=[TextPart(text=each.text)]) for name, each in changes.items()]


def highlights(changes: Mapping[str, Changes]) -> list[CardField]:
    """Show a few readable changes from each of the best tables, so that a busy one cannot crowd out the others."""
    readable = [(name, each.highlights) for name, each in changes.items() if each.highlights]
    return [
        CardField(
            column=name,
            parts=[TextPart(text="\n".join(each.text for each in found[:HIGHLIGHTS]))],
            note="and more" if found[HIGHLIGHTS:] else "",
        )
        for name, found in sorted(readable, key=lambda each: -each[1][0].rank)[:_HIGHLIGHTED_TABLES]
    ]


def examples(changes: Mapping[str, Changes]) -> list[CardField]:
    """Show the readable changes, or without any, those of the first tables."""
    return highlights(changes) or fields(changes)[:_HIGHLIGHTED_TABLES]


def removals(old: Content, new: Content, changes: Mapping[str, Changes] | None) -> list[str]:
    """Describe each table that has lost half of its rows or more. Only a complete comparison has their names."""
    names = {each.table: name for name, each in (changes or {}).items() if not each.is_work_queue}
    found = []
    for file_no, table, before, after in new.losses_since(old):
        lost = f"{before - after:,} of {pluralize(before, 'row' if new.files[file_no].is_database else 'line')}"
        if changes is None:
            found.append(lost)
        elif (file_no, table) in names:
            found.append(f"{lost} in {quoted(names[file_no, table])}")
    return found


def _rows_text(totals: Mapping[str, int]) -> str:
    return first_names([f"{pluralize(count, 'row')} {verb}" for verb, count in sorted(totals.items())])
