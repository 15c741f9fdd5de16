"""An embedded node without networking, for testing tables, transactions and live queries."""

import os
import warnings
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from meshnode.errors import ClosedError
from meshnode.home.config import Config
from meshnode.home.database_file import database_of
from meshnode.home.directory import Home
from meshnode.node.local import LocalNode
from meshnode.runtime.bootstrap import create_mesh
from meshnode.runtime.storage import Storage


@asynccontextmanager
async def embedded(folder: Path) -> AsyncIterator[LocalNode]:
    """Create a single-node mesh in `folder`."""
    home = Home(folder, Config())
    home.prepare()
    await create_mesh(home, name="desk")
    home = Home.load(folder)
    storage = Storage.open(database_of(home), home.site_key())
    node = LocalNode(home, storage)
    try:
        yield node
    finally:
        await storage.close()


def in_a_fork(misused: Callable[[], object]) -> str:
    """Call `misused` in a forked child and return the message of the ClosedError that it raises."""
    reading, writing = os.pipe()
    with warnings.catch_warnings():  # Python warns about threads; the child waits for none
        warnings.simplefilter("ignore", DeprecationWarning)
        pid = os.fork()
    if pid == 0:  # the child must never return into the test
        with suppress(BaseException):
            try:
                misused()
            except ClosedError as error:
                os.write(writing, str(error).encode())
        os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as told:
        text = told.read()
    os.waitpid(pid, 0)
    return text
