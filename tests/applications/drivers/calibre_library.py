"""Run statements from standard input on a calibre library, and print what a user would see. For calibre-debug."""

import io
import json
import sys
from pathlib import Path

from calibre.ebooks.metadata.book.base import Metadata
from calibre.library import db
from calibre.library.check_library import CHECKS, CheckLibrary

FIELDS = ("authors", "tags", "series", "publisher", "rating", "languages", "identifiers", "comments")
folder = str(Path(sys.argv[1]).parent)
database = db(folder)
library = database.new_api


def books():
    return {library.field_for("title", each): each for each in library.all_book_ids()}


def add(title, *authors, **fields):
    library.add_books([(Metadata(title, list(authors)), {"TXT": io.BytesIO(f"Text of {title}".encode())})])
    edit(title, **fields)


def edit(title, /, **fields):
    book = books()[title]
    for name, value in fields.items():
        library.set_field(name if name in library.fields else f"#{name}", {book: value})


def add_columns(**types):
    """Add custom columns, which can be used from the next start."""
    for label, datatype in types.items():
        library.create_custom_column(label, label, datatype, is_multiple=datatype == "text")


def rename(field, old, new):
    library.rename_items(field, {library.get_item_id(field, old): new})


def highlight(title, text):
    annotation = {"type": "highlight", "uuid": text, "highlighted_text": text, "timestamp": "2024-03-01T00:00:00Z"}
    library.merge_annotations_for_book(books()[title], "TXT", [annotation])


def note(field, name, text):
    """Write a note on an author, a tag or the like, if this version has notes."""
    if hasattr(library, "set_notes_for"):
        library.set_notes_for(field, library.get_item_id(field, name), text)


def notes():
    """Return the notes by the names of their items, or None if this version has none."""
    if not hasattr(library, "notes_for"):
        return None
    items = ((field, item) for field, ids in library.get_all_items_that_have_notes().items() for item in ids)
    return {library.get_item_name(*each): library.notes_for(*each) for each in items}


def count_pages(title, pages):
    """Save a page count, as calibre 9 does in the background."""
    if hasattr(library, "set_pages"):
        library.set_pages(books()[title], pages, algorithm=1, format="TXT", format_size=pages)


def describe(book):
    fields = {name: library.field_for(name, book) for name in (*FIELDS, *library.field_metadata.custom_field_keys())}
    fields["tags"] = sorted(fields["tags"])
    return {name.removeprefix("#"): value for name, value in fields.items() if value}


def check_library():
    checker = CheckLibrary(folder, database)
    checker.scan_library([".stfolder", ".stignore"], [])
    return {name: getattr(checker, name) for name, *_ in CHECKS if getattr(checker, name)}


exec(sys.stdin.read())
view = {
    "books": {title: describe(book) for title, book in books().items()},
    "texts": {title: (library.format(book, "TXT") or b"").decode() for title, book in books().items()},
    "searches": library.saved_search_names(),
    "highlights": sorted(each["text"] for each in library.search_annotations("whale")),
    "notes": notes(),
    "problems": check_library(),
}
database.close()
print(json.dumps(view))
