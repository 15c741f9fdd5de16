"""Subscribe to the feed files from stdin in Liferea, and print the number of articles after it has quit."""

import os
import sqlite3
import sys
from contextlib import closing, suppress

import x11


def count(what):
    with suppress(sqlite3.Error), closing(sqlite3.connect(f"file:{sys.argv[1]}?mode=rw", uri=True)) as db:
        return db.execute(f"SELECT count(*) FROM {what}").fetchone()[0]
    return 0


os.environ.update(GSETTINGS_BACKEND="memory", NO_AT_BRIDGE="1", GIO_USE_NETWORK_MONITOR="base")
with x11.running("dbus-run-session", "liferea", "--disable-plugins"):
    x11.focus("^Liferea$")
    for feed in sys.stdin.read().split():
        before = count("items")
        x11.xdotool("mousemove", "100", "45", "click", "1")  # the first button of the toolbar
        x11.answer("New Subscription", f"file://{feed}")
        x11.until(lambda before=before: count("items") > before)
        x11.focus("^Liferea$")
    x11.xdotool("key", "ctrl+q")
print(count("items"))
