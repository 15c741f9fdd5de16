"""Replace what a node takes from the operating system: time, randomness, threads, sockets and file notifications."""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace
from support.mesh_context import START_MS
from support.schema_template import create_from_template, migrate_from_template

from meshnode.app_files.sqlite.access import Timing
from meshnode.engine.core.environment import Environment
from meshnode.home.database_file import DatabaseFile
from meshnode.limits import CAPTURE_RETRY_S, KIB, LIVE_EVENTS, LIVE_WAITING
from meshnode.net.host.adapters import Selection
from meshnode.runtime.storage import environment
from meshnode.runtime.verifier_pool import VerifierPool
from meshnode.util.file_watch import DatabaseWatch
from sim.apps import loop as loops
from sim.apps import udp
from sim.apps.plan import Plan
from sim.chance import Chance

PAYLOAD_BYTES = 6 * KIB
"""Larger values travel as blobs. The real limit is a mebibyte, and sending those would take most of a run's time."""


class Sandbox:
    """The outside world of one run."""

    def __init__(self, plan: Plan) -> None:
        self.loop = loops.Loop(Chance(plan.seed, "jobs"), plan.job_s)
        self.loop.after_thread = self._after_thread
        self.on_written: Callable[[Path], None] = lambda _: None  # gets each database that a thread has written
        self.network = udp.Network(self.loop, plan.latency_s)
        self.watches: list[_Watch] = []
        self.clock_errors_ms: dict[Path, int] = {}  # by home
        self._plan = plan
        self._modified_ns: dict[str, int] = {}

    def wall_ns(self) -> int:
        return START_MS * 10**6 + int(self.loop.now_s * 10**9)

    def track(self, database: Path) -> None:
        """Keep the modification times of a database and its WAL in virtual time."""
        self._modified_ns |= {f"{database}{suffix}": 0 for suffix in ("", "-wal")}

    def _after_thread(self) -> None:
        for path in sorted(self.date_files()):
            self.on_written(path)

    def date_files(self) -> set[Path]:
        """Give the files that were just written the virtual time, notify their watches, and return their databases."""
        written = set()
        for path, known_ns in self._modified_ns.items():
            with suppress(FileNotFoundError):
                if os.stat(path).st_mtime_ns != known_ns:
                    now_ns = self._modified_ns[path] = max(self.wall_ns(), known_ns + 1)
                    os.utime(path, ns=(now_ns, now_ns))
                    for watch in self.watches:
                        watch.written(path)
                    written.add(Path(path.removesuffix("-wal")))
        return written

    @contextmanager
    def entered(self) -> Iterator[None]:
        with ExitStack() as stack:
            stack.callback(random.setstate, random.getstate())
            random.seed(self._plan.seed)
            for target, replacement in (self._system() | self._limits()).items():
                stack.enter_context(patch(target, replacement))
            yield

    def _system(self) -> dict[str, Any]:
        random_bytes = random.Random(self._plan.seed).randbytes
        executor = partial(loops.SerialExecutor, self.loop)
        return {
            "time.time": lambda: self.wall_ns() / 10**9,
            "time.time_ns": self.wall_ns,
            "time.monotonic": self.loop.time,
            "time.monotonic_ns": lambda: int(self.loop.now_s * 10**9),
            "os.urandom": random_bytes,
            "secrets.token_bytes": random_bytes,
            "cryptography.hazmat.primitives.asymmetric.ed25519.Ed25519PrivateKey.generate": lambda: (
                Ed25519PrivateKey.from_private_bytes(random_bytes(32))
            ),
            "aioquic.quic.stream.QuicStream.__hash__": lambda stream: stream.stream_id or 0,  # a set orders their sends
            "asyncio.run_coroutine_threadsafe": loops.run_coroutine_threadsafe,
            "concurrent.futures.wait": loops.wait_for_futures,
            # These come first: a module that is imported later would keep this run's clock for all further runs.
            "meshnode.recovery.backup.kept_copies.environment": self._environment,
            "meshnode.recovery.backup.restore.environment": self._environment,
            "meshnode.recovery.identity.renewal.environment": self._environment,
            "meshnode.recovery.integrity.database_rebuild.environment": self._environment,
            "meshnode.recovery.joining.reinstalled.environment": self._environment,
            "meshnode.recovery.joining.switch.environment": self._environment,
            "meshnode.runtime.storage.environment": self._environment,
            "meshnode.tables.typed.live_query.Workers": executor,
            "meshnode.runtime.storage.Workers": executor,
            "meshnode.runtime.verifier_pool.Workers": executor,
            "meshnode.store.sqlite.writer.Workers": executor,
            "meshnode.runtime.storage._verifiers": lambda: VerifierPool(lambda: None, self.loop.time, cores=1),
            "meshnode.net.udp.datagram_socket.open_socket": self.network.bind,
            "meshnode.net.quic.endpoint.DatagramSocket": partial(udp.Socket, self.network),
            "meshnode.runtime.bootstrap.choose_port": lambda home: home.config.port,
            "meshnode.mesh.discovery.peer_discovery.select_interfaces": lambda _config: Selection(()),
            "meshnode.mesh.discovery.peer_discovery.NetlinkMonitor": lambda _on_change: SimpleNamespace(
                listening=True, close=lambda: None
            ),
            "meshnode.app_files.adoption.rounds.follower.DatabaseWatch": partial(_Watch, self.watches),
            "meshnode.app_files.adoption.rounds.follower.LoopHost.timing": Timing(
                lease_s=0
            ),  # a lease waits in real time
            "meshnode.store.sqlite.migrations.migrate": migrate_from_template,
            "meshnode.runtime.engine.Engine.create": create_from_template,
        }

    def _environment(self, file: DatabaseFile) -> Environment:
        """Give a node's engine the clock of its device."""
        home = file.path.parent
        return replace(environment(file), wall_ms=lambda: self.wall_ns() // 10**6 + self.clock_errors_ms.get(home, 0))

    def _limits(self) -> dict[str, Any]:
        """Return lower values for the limits that a short run would never reach."""
        return {
            "meshnode.model.event._PAYLOAD_BYTES": PAYLOAD_BYTES,
            "meshnode.app_files.sqlite.limits._ROOM": PAYLOAD_BYTES - KIB,
            "meshnode.tables.typed.base_edits.INLINE_MERGE_CHARACTERS": PAYLOAD_BYTES,
            "meshnode.sync.send_window.SendWindow.events": self._plan.batch_events,
            "meshnode.engine.delivery.catch_up.CATCH_UP_BACKLOG": self._plan.catch_up_backlog,
            "meshnode.engine.delivery.staging.LIVE_BACKLOG": self._plan.live_backlog,
            "meshnode.engine.delivery.staging.LIVE_EVENTS": min(LIVE_EVENTS, self._plan.live_backlog),
            "meshnode.engine.delivery.live_events.LIVE_EVENTS": min(LIVE_EVENTS, self._plan.live_backlog),
            "meshnode.engine.delivery.live_events.LIVE_WAITING": min(LIVE_WAITING, self._plan.live_backlog),
        }


class _Watch(DatabaseWatch):
    """Is notified by the sandbox instead of inotify."""

    poll_s = CAPTURE_RETRY_S

    def __init__(self, watches: list[_Watch], *args: Any) -> None:
        super().__init__(*args)
        self._watches = watches

    def __enter__(self) -> _Watch:
        self._watches.append(self)
        return self

    def __exit__(self, *_error: object) -> None:
        self._watches.remove(self)

    def written(self, path: str) -> None:
        if path.startswith(str(self._path)):
            self._on_activity()
