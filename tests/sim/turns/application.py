"""An application without a busy timeout, which writes each note to all of its files. It takes commands on stdin."""

import sqlite3
import sys


class Application:
    def __init__(self, mode, *paths):
        self.mode, self.db = mode, None
        self.databases = dict(zip(("main", "data"), paths, strict=False))
        self.lists = paths[2:]

    def open(self):
        if self.db is None:
            self.db = sqlite3.connect(self.databases["main"], timeout=0, isolation_level=None)
            if "data" in self.databases:
                self.db.execute("ATTACH ? AS data", (self.databases["data"],))
            self.db.executescript(f"PRAGMA journal_mode = {self.mode}; PRAGMA cache_size = 1; SELECT * FROM note")

    def commit(self, note):
        self.open()
        self.db.execute("BEGIN EXCLUSIVE")
        for name in self.databases:
            self.db.execute(f"INSERT INTO {name}.note VALUES (?)", (note,))
        for path in self.lists:
            with open(path, "a") as file:
                print(note, file=file)
        self.db.execute("COMMIT")

    def begin(self):
        """Spill half of a transaction into the file, which stays a valid database."""
        self.open()
        self.db.executescript("BEGIN; UPDATE photo SET data = zeroblob(length(data))")

    def close(self):
        if self.db is not None:
            self.db.close()
        self.db = None


if __name__ == "__main__":
    application = Application(*sys.argv[1:])
    for line in sys.stdin:
        try:
            for name, *arguments in map(str.split, line.split(",")):
                getattr(application, name)(*arguments)
            print("ok", flush=True)
        except sqlite3.Error as error:
            application.close()
            print(error, flush=True)
