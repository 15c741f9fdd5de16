"""Remove a row's documents from a full-text index that its application fills by hand.

Such an index may hold other data too, so a document goes only if it has nothing but the values of the row.

An application may index *transformed* text, such as a note without its markup. That document is the row's if it has the
row's rowid or key, no word that the row lacks, a word that no other row has, and most words of one of the row's texts.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final, NamedTuple

from meshnode.app_files.sqlite import index_words
from meshnode.app_files.sqlite.remnants import SPARE_ROWID, VirtualTable
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables.definition import quote

type Version = Mapping[str, Any]

_WORD: Final = re.compile(r"\w+")


class IndexedRow(NamedTuple):
    versions: Sequence[Version]
    ids: AbstractSet[object]  # its rowid, and its key if that has one column
    own_texts: AbstractSet[str | bytes]  # the values that no other row has
    own_words: AbstractSet[str]  # likewise

    @property
    def texts(self) -> set[str]:
        """Its values in all versions, as an index reads them."""
        values = (value for version in self.versions for value in version.values())
        return {str(value) for value in values if isinstance(value, str | int | float)}


def words_in(values: Iterable[object]) -> set[str]:
    return {word.lower() for value in values if value is not None for word in _WORD.findall(str(value))}


def remove(tx: Tx, index: VirtualTable, row: IndexedRow) -> None:
    """Remove the documents made from a row's versions."""
    if index.is_contentless or (index.module == "fts5" and index.is_external):
        _remove_by_words(tx, index, row)
        _remove_transformed(tx, index, row)
    else:
        _remove_by_values(tx, index, row)


def _remove_by_values(tx: Tx, index: VirtualTable, row: IndexedRow) -> None:
    known = {None, "", *row.texts}
    for version in row.versions:
        known.update(version.values())
    texts = [words_in([each]) for each in row.texts]
    rowids = []
    for rowid, *values in tx.execute(f"SELECT rowid, * FROM main.{quote(index.name)}"):  # noqa: S608
        is_copy = known.issuperset(values) and _has_any(values, row.own_texts)
        has_id = _has_any([rowid, *values], row.ids)
        if is_copy or (has_id and _is_made_from(words_in(values), texts, row.own_words)):
            rowids.append((rowid,))
    tx.executemany(f"DELETE FROM main.{quote(index.name)} WHERE rowid = ?", rowids)  # noqa: S608


def _remove_by_words(tx: Tx, index: VirtualTable, row: IndexedRow) -> None:
    """Index each version as a spare document, and remove the document with the same words, if there is only one."""
    columns = index.columns(tx)
    candidates = {tuple(version.get(name) for name in columns) for version in row.versions}
    spares = dict(enumerate((each for each in candidates if _has_any(each, row.own_texts)), SPARE_ROWID))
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


def _remove_transformed(tx: Tx, index: VirtualTable, row: IndexedRow) -> None:
    """Index each text as a spare document, to compare its terms with those under the row's rowid."""
    rowids = {each for each in row.ids if isinstance(each, int)}
    if not rowids:
        return
    width = len(index.columns(tx))
    spares = dict(enumerate([" ".join(row.own_words), *row.texts], SPARE_ROWID))
    for spare, text in spares.items():
        index.insert(tx, spare, [text] * width)
    terms = _terms(tx, index, {*rowids, *spares})
    for spare, text in spares.items():
        index.delete(tx, spare, [text] * width)
    own_terms, *texts = (terms[spare] for spare in spares)
    for rowid in rowids:
        if _is_made_from(terms[rowid], texts, own_terms):
            index.delete_words(tx, rowid, " ".join(row.texts))


def _is_made_from[T](document: set[T], texts: Sequence[set[T]], own: AbstractSet[T]) -> bool:
    """Return whether a document's words are those of a row's transformed text."""
    if document.difference(*texts):
        return False
    return any(document & text & own and 2 * len(document & text) > len(text) for text in texts)


def _terms(tx: Tx, index: VirtualTable, rowids: Collection[int]) -> defaultdict[int, set[bytes]]:
    terms = defaultdict[int, set[bytes]](set)
    for word in index_words.read_all(tx, index):
        if word.rowid in rowids:
            terms[word.rowid].add(word.term)
    return terms


def _checksums(tx: Tx, index: VirtualTable) -> Counter[int]:
    """Return a checksum of each document's words and their places, by rowid."""
    checksums = Counter[int]()
    for word in index_words.read_all(tx, index):
        checksums[word.rowid] += hash((word.term, word.column, word.offset))
    return checksums


def _has_any(values: Sequence[object], wanted: Collection[object]) -> bool:
    return any(each in wanted for each in values)
