"""`BlockingAttached`: an attached app on a thread of its own, for Tk, Qt, wx and plain scripts."""

import os
import sqlite3
from typing import Self

from meshnode.api.views.common import PeerView, TableView
from meshnode.control.attached.app import TIMEOUT_S, Attached, attach
from meshnode.home.directory import Home
from meshnode.node.blocking_table import BlockingTables
from meshnode.node.callbacks import Deliver
from meshnode.node.threaded import blocking, blocking_stream
from meshnode.util.loop_thread import LoopThread


class BlockingAttached(BlockingTables[Attached]):
    """A blocking attached app: `with BlockingAttached.open("notes.db", schema="notes") as app:`.

    Its methods are thread-safe, blocking versions of those of `Attached`. Use `run` for any that it lacks.
    """

    @classmethod
    def open(
        cls,
        database: str | os.PathLike[str],
        *,
        schema: str,
        home: Home | str | os.PathLike[str] | None = None,
        patience_s: float = TIMEOUT_S,
        shown: bool = True,
        deliver: Deliver | None = None,
    ) -> Self:
        """Attach as `attach` does and wait until the copy is up to date. See `BlockingNode.open` for `deliver`."""
        loop = LoopThread("meshnode-attached")
        try:
            opened = attach(database, schema=schema, home=home, patience_s=patience_s, shown=shown)
            app = loop.call(lambda: _entered(opened, loop))
        except BaseException:
            loop.close()
            raise
        return cls(app, loop, deliver)

    def connect(self) -> sqlite3.Connection:
        """Open a `sqlite3` connection to the app's file, with the key if the home is encrypted."""
        return self._node.connect()

    def tables(self) -> list[TableView]:
        """Return the schema's tables, sorted by name."""
        return self.run(lambda app: app.tables())

    def caught_up(self, *, timeout_s: float | None = 60.0) -> None:
        """Wait until the copy is up to date with the node."""
        self.run(lambda app: app.caught_up(timeout_s=timeout_s))

    def peers(self) -> list[PeerView]:
        """Return the other members, connected or not."""
        return self.run(lambda app: app.peers())

    export_table = blocking_stream(Attached.export_table)
    import_attachment = blocking_stream(Attached.import_attachment)
    read_attachment = blocking_stream(Attached.read_attachment)
    history = blocking(Attached.history)
    find_rows = blocking_stream(Attached.find_rows)
    run_query = blocking(Attached.run_query)
    preview_revert = blocking(Attached.preview_revert)
    revert = blocking(Attached.revert)
    import_table = blocking_stream(Attached.import_table)


async def _entered(app: Attached, loop: LoopThread) -> Attached:
    """Enter the app and arrange for it to close when the loop stops."""
    loop.on_close = app.close
    return await app.__aenter__()
