"""Remove a row's documents from a full-text index that its application fills by hand.

Such an index may hold other data too, so a document goes only if it has nothing but the values of the row.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from meshnode.app_files.sqlite.remnants import SPARE_ROWID, VirtualTable
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote

type Version = Mapping[str, Any]

_WORDS: Final = "temp.meshnode_words"


def remove(tx: Tx, index: VirtualTable, versions: Sequence[Version], own_texts: Collection[object]) -> None:
    """Remove the documents made from these versions of a row. `own_texts` are the values that no other row has."""
    if index.module == "fts5" and "content" in index.options:
        _remove_by_words(tx, index, versions, own_texts)
    elif index.options.get("content") != "":  # FTS4 cannot delete from an index without content
        _remove_by_values(tx, index, versions, own_texts)


def _remove_by_values(tx: Tx, index: VirtualTable, versions: Sequence[Version], own_texts: Collection[object]) -> None:
    name, known = quote(index.name), {None, ""}
    for version in versions:
        known.update(version.values())
        known.update(map(str, version.values()))  # an index stores a number as text
    documents = tx.execute(f"SELECT rowid, * FROM main.{name}")  # noqa: S608
    rowids = [rowid for rowid, *values in documents if known.issuperset(values) and _has_any(values, own_texts)]
    tx.executemany(f"DELETE FROM main.{name} WHERE rowid = ?", [(each,) for each in rowids])  # noqa: S608


def _remove_by_words(tx: Tx, index: VirtualTable, versions: Sequence[Version], own_texts: Collection[object]) -> None:
    """Index each version as a spare document, and remove the document with the same words, if there is only one."""
    columns = index.columns(tx)
    candidates = {tuple(version.get(name) for name in columns) for version in versions}
    spares = dict(enumerate((each for each in candidates if _has_any(each, own_texts)), SPARE_ROWID))
    if not spares:
        return
    for rowid, values in spares.items():
        index.insert(tx, rowid, values)
    checksums = _checksums(tx, index)
    removed = dict(spares)
    for spare, values in spares.items():
        equal = [rowid for rowid, each in checksums.items() if each == checksums[spare] and rowid not in spares]
        if len(equal) == 1:
            removed[equal[0]] = values
    for rowid, values in removed.items():
        index.delete(tx, rowid, values)


def _checksums(tx: Tx, index: VirtualTable) -> Counter[int]:
    """Return a checksum of each document's words and their places, by rowid."""
    tx.execute(f"CREATE VIRTUAL TABLE {_WORDS} USING fts5vocab(main, {quote(index.name)}, instance)")
    checksums = Counter[int]()
    for rowid, *word in tx.execute(f"SELECT doc, CAST(term AS BLOB), col, offset FROM {_WORDS}"):  # noqa: S608
        checksums[rowid] += hash(tuple(word))
    tx.execute(f"DROP TABLE {_WORDS}")
    return checksums


def _has_any(values: Sequence[object], texts: Collection[object]) -> bool:
    return any(each in texts for each in values)
