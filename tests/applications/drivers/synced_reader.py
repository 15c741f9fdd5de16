"""The `reader` library with sync added, as docs/existing-application.md describes.

Run it in a device's folder, with a release of reader on the path. It evaluates each line of standard input, and prints
the result as JSON. Its argument has the node's settings. Without one, it is the application before it had sync.
"""

import json
import sys
from contextlib import ExitStack, closing
from pathlib import Path

from reader import make_reader
from reader._storage import _base, _schema

from meshnode import BlockingNode

SEARCH_QUEUE = ["changes", "entries.sequence"]
FETCH_STATE = [
    "feeds.caching_info",
    "feeds.stale",
    "feeds.update_after",
    "feeds.last_retrieved",
    "feeds.last_exception",
]
TIMES = [
    *("feeds.added", "feeds.last_updated", "entries.last_updated", "entries.first_updated"),
    *("entries.first_updated_epoch", "entries.recent_sort", "entries.read_modified", "entries.important_modified"),
]


def open_reader():
    return make_reader("db.sqlite", feed_root=str(Path("../feeds").resolve()), search_enabled=True)


def open_synced_reader(node):
    db = node.database(
        "db.sqlite",
        local=SEARCH_QUEUE + FETCH_STATE,
        merge=dict.fromkeys(TIMES, "latest"),
        profile=Path(__file__).with_suffix(".toml"),
    )
    _base.CONNECTION_CLS = db.connection_class  # reader has no option for this
    with db.migration(version=_schema.VERSION):
        return open_reader()


def subscribe(*urls):
    for url in urls:
        app.add_feed(url)
        app.update_feed(url)


def view():
    """Return each entry's feed, title, author and marks, as a user would see them."""
    return {
        entry.id: [
            entry.feed_resolved_title,
            entry.title,
            entry.authors_str if hasattr(entry, "authors_str") else entry.author,
            *["read"] * entry.read,
            *["important"] * bool(entry.important),
            *app.get_tag_keys(entry),
        ]
        for entry in app.get_entries()
    }


def search(query):
    return sorted(result.id for result in app.search_entries(query))


def broken_invariants():
    """Update the search index, and return what is wrong with it or with the database."""
    app.update_search()
    indexed, entries = (f"SELECT sequence, feed, id FROM {table}" for table in ("entries_search_sync_state", "entries"))
    queries = {
        "not indexed": f"{entries} EXCEPT {indexed}",
        "indexed, but outdated or gone": f"{indexed} EXCEPT {entries}",
        "indexed twice": "SELECT _id FROM entries_search GROUP BY _feed, _id, _content_path HAVING count(*) > 1",
        "still queued": "SELECT * FROM changes",
        "without a parent": "PRAGMA foreign_key_check",
        "damaged": "SELECT * FROM pragma_integrity_check WHERE integrity_check != 'ok'",
    }
    return {name: rows for name, sql in queries.items() if (rows := app._storage.get_db().execute(sql).fetchall())}


def needs_attention():
    """Return the node's conflicts, and the codes of its warnings and problems."""
    with node.follow_status() as statuses:
        status = next(statuses)
    conflicts = [f"{each.kind} {each.table}.{each.column}" for each in node.conflicts()]
    return conflicts + [each.code for each in status.warnings + status.problems]


with ExitStack() as stack:
    node = stack.enter_context(BlockingNode.open("node", **json.loads(sys.argv[1]))) if sys.argv[1:] else None
    app = stack.enter_context(closing(open_synced_reader(node) if node else open_reader()))
    for line in sys.stdin:
        print(json.dumps(eval(line), default=str), flush=True)
