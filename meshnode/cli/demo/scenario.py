"""The demo scenario: three devices pair, share a table, suffer a partition and a crash, and converge."""

import asyncio
import time
from dataclasses import dataclass, field
from importlib import resources
from pathlib import Path

from meshnode.api.interface import ROWS_PER_IMPORT
from meshnode.api.states import wait_text
from meshnode.api.views.common import RowChange
from meshnode.cli.demo.devices import DemoDevice
from meshnode.cli.demo.screen import NodeResult, Result, Screen
from meshnode.errors import StoreError

WAIT_S = 60.0  # timeout for convergence at each step
HERE = ("--listen", "127.0.0.1")  # keep all traffic on loopback
POLL_S = 0.05  # polling interval for connections
SHARED_EDITS = 40  # rows that all three edit
BURST = 60  # single writes under way when a node is killed
TABLE = "zones"
KEY = {"zone": "TEXT"}
COLUMNS = {"countries": "TEXT", "coordinates": "TEXT", "comments": "TEXT", "note": "TEXT"}


@dataclass(slots=True)
class Scenario:
    folder: Path
    screen: Screen
    started: float = field(default_factory=time.monotonic)
    killed: list[int] = field(default_factory=list)
    cut_s: float = 0.0
    devices: list[DemoDevice] = field(default_factory=list)

    async def run(self) -> Result:
        """Run the scenario. Raises MeshError if a step fails."""
        laptop, phone, nas = self.devices = [
            DemoDevice(name, self.folder / name, HERE) for name in ("laptop", "phone", "nas")
        ]
        try:
            async with self.screen.following(self.devices):
                await self._pair(laptop, phone, nas)
                await self._load(laptop)
                await self._edit_during_partition(laptop, phone, nas)
                await self._wait_until_synced("all three are connected again")
                return await self._result()
        finally:
            await asyncio.gather(*(device.stop() for device in self.devices))

    async def _pair(self, laptop: DemoDevice, *joiners: DemoDevice) -> None:
        self.screen.log_step("[bold]laptop[/bold] creates a mesh")
        await laptop.run_command("init", "--name", "laptop")
        await laptop.start()
        for joiner in joiners:
            invite = await laptop.node.invite(ttl_ms=5 * 60_000)
            self.screen.log_step(f"[bold]{joiner.name}[/bold] joins with an invite")
            await joiner.run_command("join", "-", "--yes", "--name", joiner.name, stdin=invite.invite)
            await joiner.start()
        self.screen.log_step("every device connects to every other")
        await asyncio.gather(*(self._wait_for_connections(device, len(joiners)) for device in self.devices))

    async def _wait_for_connections(self, device: DemoDevice, peers: int) -> None:
        async with asyncio.timeout(WAIT_S):
            while sum(peer.linked for peer in await device.node.peers()) < peers:  # noqa: ASYNC110  # another process
                await asyncio.sleep(POLL_S)

    async def _load(self, laptop: DemoDevice) -> None:
        for device in self.devices:
            await device.node.add_table(TABLE, KEY, COLUMNS)
        rows = zone_rows()
        self.screen.log_step(f"[bold]laptop[/bold] loads the IANA zone table: {len(rows)} rows")
        for start in range(0, len(rows), ROWS_PER_IMPORT):
            await laptop.node.import_rows(TABLE, rows[start : start + ROWS_PER_IMPORT])
        await self._wait_until_synced("every device has the table")

    async def _edit_during_partition(self, laptop: DemoDevice, phone: DemoDevice, nas: DemoDevice) -> None:
        rows = zone_rows()[:SHARED_EDITS]
        cut_at = time.monotonic()
        await phone.node.set_online(False)
        self.screen.log_step("[bold]phone[/bold] is [yellow]offline[/yellow] and keeps editing")
        self.screen.log_step(f"the same {len(rows)} rows are edited on all three")
        await asyncio.gather(
            laptop.node.import_rows(TABLE, [_note(row, "laptop") for row in rows]),
            phone.node.import_rows(TABLE, [_note(row, "phone", comments="edited on the phone") for row in rows]),
        )
        await phone.node.remove(TABLE, rows[0].key)
        await self._kill_while_writing(nas, rows)
        await laptop.node.import_rows(TABLE, [_note(row, "laptop again") for row in rows[: len(rows) // 2]])
        await nas.start()
        self.screen.log_step("[bold]nas[/bold] is [green]restarted[/green]")
        await phone.node.set_online(True)
        self.cut_s = time.monotonic() - cut_at
        self.screen.log_step(f"[bold]phone[/bold] is [green]back[/green] after {self.cut_s:.1f} s")

    async def _kill_while_writing(self, nas: DemoDevice, rows: list[RowChange]) -> None:
        """Kill the node during a burst of writes. Acknowledged writes must survive."""
        written: list[str] = []
        half = asyncio.Event()

        async def burst() -> None:
            for number in range(BURST):
                row = rows[number % len(rows)]
                await nas.node.put(TABLE, row.key, {"note": f"nas {number}"})
                written.append(str(row.key["zone"]))
                if len(written) >= BURST // 2:
                    half.set()

        writing = asyncio.create_task(burst())
        await asyncio.wait({writing, asyncio.create_task(half.wait())}, return_when=asyncio.FIRST_COMPLETED)
        self.killed.append(await nas.kill())
        await asyncio.gather(writing, return_exceptions=True)
        self.screen.log_step(f"[bold]nas[/bold] is [red]killed[/red] (SIGKILL) while writing, {len(written)} writes in")

    async def _wait_until_synced(self, what: str) -> None:
        """Wait for every device, then log the step `what`. A timeout is only logged: the final digests decide."""
        for device in self.devices:
            result = await device.node.wait(timeout_s=WAIT_S)
            if not result.complete:
                self.screen.log_step(f"[red]{device.name} is not up to date: {wait_text(result)}[/red]")
        self.screen.log_step(what)

    async def _result(self) -> Result:
        nodes = [await self._node_result(device) for device in self.devices]
        return Result(
            converged=len({(node.state_digest, node.rows) for node in nodes}) == 1 and nodes[0].rows > 0,
            nodes=nodes,
            rows=nodes[0].rows,
            events=max(node.events for node in nodes),
            seconds=round(time.monotonic() - self.started, 3),
            killed=self.killed,
            cut_seconds=round(self.cut_s, 3),
            discovery=(await self.devices[0].node.status()).discovery,
        )

    async def _node_result(self, device: DemoDevice) -> NodeResult:
        status = await device.node.status()
        (table,) = await device.node.digest(TABLE)
        return NodeResult(
            name=device.name,
            site=status.site,
            home=str(device.home),
            state_digest=table.digest,
            rows=table.rows,
            events=status.events,
        )


def _note(row: RowChange, note: str, **columns: str) -> RowChange:
    return RowChange(key=row.key, columns={"note": note, **columns})


def zone_rows() -> list[RowChange]:
    """Read the demo's rows from the IANA table `zone1970.tab` in the tzdata package."""
    try:
        text = (resources.files("tzdata") / "zoneinfo" / "zone1970.tab").read_text(encoding="utf-8")
    except (ModuleNotFoundError, OSError) as error:
        raise StoreError(f"the zone table is missing: install the tzdata package ({error})") from error
    return [_row(line) for line in text.splitlines() if line and not line.startswith("#")]


def _row(line: str) -> RowChange:
    """Convert a line of the time zone table, the demo's sample data, to a row. Its last field is optional."""
    countries, coordinates, zone, *comments = line.split("\t")
    columns = {"countries": countries, "coordinates": coordinates}
    if comments:
        columns["comments"] = comments[0]
    return RowChange(key={"zone": zone}, columns=columns)
