"""Start Mixxx, let it scan the music folder, and run the actions from stdin. Print the library that it leaves.

The first line names a track to load. Mixxx cannot list its library, so that is read with the joins that it uses.
"""

import json
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

import x11

KEYS = {"star": "s", "hotcue 1": "1", "hotcue 2": "2"}
SHORTCUTS = """
[Channel1]
stars_up s
hotcue_1_set 1
hotcue_2_set 2
repeat r
start_play p
start_stop o
[Library]
AutoDjAddBottom q
[Playlist]
SelectNextTrack n
"""
TRACKS = """
    SELECT title, rating, files.location, (SELECT json_group_array(hotcue + 1) FROM (
        SELECT hotcue FROM cues WHERE track_id = library.id AND hotcue >= 0 ORDER BY 1))
    FROM library JOIN track_locations AS files ON library.location = files.id
    WHERE mixxx_deleted = 0 AND fs_deleted = 0 ORDER BY 1
"""
QUEUE = """
    SELECT entry.position, title FROM PlaylistTracks AS entry JOIN library ON library.id = track_id
    WHERE playlist_id = (SELECT id FROM Playlists WHERE name = 'Auto DJ') ORDER BY 1
"""
ENTRIES = "SELECT count(*) FROM PlaylistTracks"

file = Path(sys.argv[1])


def count_entries():
    with closing(sqlite3.connect(file)) as db:
        return db.execute(ENTRIES).fetchone()[0]


def add_entry(*keys):
    """Press keys that add a track to a playlist. A busy Mixxx may miss them, so repeat until it has."""
    before = count_entries()
    while count_entries() == before:
        x11.xdotool("key", *keys)
        deadline = time.monotonic() + 5
        while count_entries() == before and time.monotonic() < deadline:
            time.sleep(0.1)


def play():
    """Play the loaded track in a loop, until Mixxx has counted it."""
    x11.xdotool("key", "r")
    add_entry("p")
    x11.xdotool("key", "o")


if is_first_start := not file.exists():
    file.parent.mkdir()
    file.with_name("mixxx.cfg").write_text(
        "[Config]\nVersion 2.3.3\nResizableSkin LateNight\nshow_menubar_hint 0\nhide_menubar 0\n\n"
        "[Library]\nRescanOnStartup 1\n"
    )
    file.with_name("Custom.kbd.cfg").write_text(SHORTCUTS)
    Path(".asoundrc").write_text("pcm.!default { type null }\n")
lines = sys.stdin.read().splitlines()
tracks = [Path(f"Music/{name}.wav").absolute() for name in lines[:1]]
with x11.running("mixxx", "--safeMode", "--logLevel", "debug", *tracks):
    if is_first_start:
        x11.answer("Choose music library")
    ready = ["Scan finished cleanly", "Displaying main window", *["Analyzing"] * len(tracks)]
    x11.until(lambda: all(text in x11.LOG.read_text() for text in ready))
    for action in lines[1:]:
        x11.focus("Mixxx$")
        x11.xdotool("key", "Escape")  # leaves the search box
        if action == "play":
            play()
        elif action == "queue":
            add_entry("n", "q")
        elif action in KEYS:
            x11.xdotool("key", KEYS[action])
        else:
            x11.xdotool("key", "ctrl+shift+n")
            x11.answer("Create New Crate", action.removeprefix("crate "))
    x11.focus("Mixxx$")
    x11.xdotool("key", "ctrl+q")
assert "FAILED QUERY" not in x11.LOG.read_text()

db = sqlite3.connect(file)
found = db.execute(TRACKS).fetchall()
assert all(Path(path).parent.samefile("Music") for _, _, path, _ in found)
view = {
    "tracks": [[title, rating, json.loads(cues)] for title, rating, _, cues in found],
    "plays": dict(db.execute("SELECT title, timesplayed FROM library WHERE timesplayed")),
    "crates": [name for (name,) in db.execute("SELECT name FROM crates ORDER BY 1")],
    "queue": db.execute(QUEUE).fetchall(),
}
print(json.dumps(view))
