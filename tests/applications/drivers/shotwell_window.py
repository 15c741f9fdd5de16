"""Let Shotwell import `../Pictures`, and give all photos each rating from stdin. Print the first and last ratings."""

import json
import os
import sqlite3
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

import x11

PICTURES = Path("../Pictures").resolve()
SETTINGS = f"""[org/yorba/shotwell/preferences/files]
auto-import=true
import-dir='{PICTURES}'
[org/yorba/shotwell/preferences/ui]
show-welcome-dialog=false
"""


def ratings():
    """Read without a lock, which would be fatal to Shotwell."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(f"file:{sys.argv[1]}?mode=ro&immutable=1", uri=True)) as db:
        return [rating for (rating,) in db.execute("SELECT rating FROM PhotoTable")]
    return []


keyfile = Path(".config/glib-2.0/settings/keyfile")
keyfile.parent.mkdir(parents=True, exist_ok=True)
keyfile.write_text(SETTINGS)
os.environ.update(GSETTINGS_BACKEND="keyfile", NO_AT_BRIDGE="1")
with x11.running("dbus-run-session", "shotwell", "--no-startup-progress"):
    x11.until(lambda: len(ratings()) == len(os.listdir(PICTURES)))
    before = ratings()
    x11.focus("Shotwell")
    for stars in sys.stdin.read().split():
        while set(ratings()) != {int(stars)}:
            x11.xdotool("mousemove", "900", "600", "click", "1", "key", "ctrl+a", stars)
            time.sleep(0.5)
    x11.xdotool("key", "ctrl+q")
print(json.dumps([before, ratings()]))
