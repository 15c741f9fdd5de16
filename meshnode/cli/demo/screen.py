"""The demo's output: a live table of nodes, a log of steps and the final result."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator

import msgspec
from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from meshnode.api.views.common import Status
from meshnode.cli.demo.devices import DemoDevice
from meshnode.util.tasks import cancel_and_wait

REFRESHES_PER_S = 4  # refresh rate
LINES = 12  # log lines kept in view


class Screen:
    """Prints the demo's steps and, on a terminal, a live table of the nodes. For JSON output it has no console."""

    def __init__(self, console: Console | None) -> None:
        self._console = console
        self._started = time.monotonic()
        self._lines: list[str] = []
        self._states: dict[str, Status | None] = {}

    def log_step(self, line: str) -> None:
        """Record a step. A terminal shows it under the live table, and a pipe gets it immediately."""
        stamped = f"[dim]{time.monotonic() - self._started:5.1f} s[/dim]  {line}"
        self._lines.append(stamped)
        if self._console is not None and not self._console.is_terminal:
            self._console.print(stamped)

    @contextlib.asynccontextmanager
    async def following(self, devices: list[DemoDevice]) -> AsyncIterator[None]:
        if self._console is None or not self._console.is_terminal:
            yield
            return
        with Live(self._render(devices), console=self._console, refresh_per_second=REFRESHES_PER_S) as live:
            task = asyncio.create_task(self._follow(devices, live))
            try:
                yield
            finally:
                await cancel_and_wait(task)
                await self._poll(devices)
                live.update(self._render(devices), refresh=True)

    async def _follow(self, devices: list[DemoDevice], live: Live) -> None:
        while True:
            await self._poll(devices)
            live.update(self._render(devices))
            await asyncio.sleep(1 / REFRESHES_PER_S)

    async def _poll(self, devices: list[DemoDevice]) -> None:
        for device in devices:
            self._states[device.name] = await device.status()

    def _render(self, devices: list[DemoDevice]) -> Group:
        table = Table(box=None, pad_edge=False, header_style="bold")
        for heading in ("device", "id", "state", "connected", "rows", "changes", "lag"):
            table.add_column(heading, justify="right" if heading in ("rows", "changes", "lag") else "left")
        for device in devices:
            table.add_row(*_cells(device, self._states.get(device.name)))
        story = [Text.from_markup(line) for line in self._lines[-LINES:]]
        return Group(table, Text(""), *story)


def _cells(device: DemoDevice, status: Status | None) -> tuple[str, ...]:
    """Return a device's row of the live table. `status` is None while its node does not answer."""
    if status is None:
        state = "[yellow]starting[/yellow]" if device.running else "[red]down[/red]"
        return (device.name, "", state, "", "", "", "")
    linked = [peer.name for peer in status.peers if peer.linked]
    lag = sum(peer.behind for peer in status.peers if not peer.retired)
    state = "[green]up[/green]" if status.online else "[yellow]offline[/yellow]"
    return (device.name, status.short, state, ", ".join(linked), str(status.rows), str(status.events), str(lag))


def summary(console: Console, result: Result, keep: str | None) -> None:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("device", "id", "rows", "changes", "state digest"):
        table.add_column(heading)
    for node in result.nodes:
        table.add_row(node.name, node.site[:8], str(node.rows), str(node.events), node.state_digest[:32])
    verdict = "[green]equal[/green]" if result.converged else "[red]NOT equal[/red]"
    console.print()
    console.print(table)
    console.print(
        f"\nAll three devices are {verdict}: {result.rows} rows from {result.events} changes "
        f"in {result.seconds:.1f} s, with one killed (pid {', '.join(map(str, result.killed))}) and one offline for "
        f"{result.cut_seconds:.1f} s."
    )
    if keep is not None:
        console.print(f"Try: meshnode --home {keep}/laptop status")


class NodeResult(msgspec.Struct, frozen=True):
    name: str
    site: str
    home: str
    state_digest: str
    rows: int
    events: int


class Result(msgspec.Struct, frozen=True):
    converged: bool
    nodes: list[NodeResult]
    rows: int
    events: int
    seconds: float
    killed: list[int]
    cut_seconds: float
    discovery: str
