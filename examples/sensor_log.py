"""A headless sensor keeps its raw readings and syncs daily summaries to a display.

`readings` has class raw, so it replicates only while `replicate_raw_ingress` is on at both ends. `days` is shared. The
sensor creates the mesh and gives the display the read-only `reader` role.
"""

import asyncio
import math
import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from meshnode import Node, Table, TableClass, Where

FIRST_DAY = datetime(2026, 6, 1, tzinfo=UTC)
PER_DAY = 96  # one reading every 15 minutes


@dataclass
class Reading:
    """One measurement, keyed by device and time so that two devices never write the same row."""

    device: str
    at: datetime
    celsius: float


@dataclass
class Day:
    """The summary of one day's readings."""

    device: str
    day: datetime
    readings: int
    mean: float
    highest: float


async def readings_of(node: Node) -> Table[Reading]:
    """Return the raw readings table, creating it if needed."""
    return await node.table("readings", Reading).create(key=["device", "at"], table_class=TableClass.RAW)


async def days_of(node: Node) -> Table[Day]:
    """Return the summary table, which has the default class, shared."""
    return await node.table("days", Day).create(key=["device", "day"])


def measured(day: datetime) -> list[Reading]:
    """Simulate a day's readings: cold at midnight, warm at noon, and half a degree warmer each day."""
    moments = [day + number * timedelta(days=1) / PER_DAY for number in range(PER_DAY)]
    base = 15 + (day - FIRST_DAY).days / 2
    return [
        Reading("roof", at, round(base - 5 * math.cos(2 * math.pi * number / PER_DAY), 2))
        for number, at in enumerate(moments)
    ]


async def log_day(node: Node, day: datetime) -> None:
    """Write a day's readings and their summary atomically."""
    readings, days = await readings_of(node), await days_of(node)
    batch = measured(day)
    values = [reading.celsius for reading in batch]
    async with node.transaction() as rows:
        rows.upsert(readings, *batch)
        rows.upsert(days, Day("roof", day, len(values), round(sum(values) / len(values), 2), max(values)))


async def drop_older(node: Node, day: datetime) -> tuple[int, int]:
    """Delete the readings before `day`, then evict their history from the log."""
    receipt = await (await readings_of(node)).delete_where(Where("at < ?", day))
    # Eviction uses the time of the write, not `at`. Events that current rows depend on are kept.
    report = await node.evict("readings", before_ms=receipt.hlc[0])
    return receipt.events, report.events


async def until_days(display: Node, number: int) -> list[Day]:
    """Wait until the display has `number` summaries, and return them."""
    return await display.until("SELECT * FROM days ORDER BY day", row=Day, when=lambda days: len(days) == number)


async def until_readings(display: Node, number: int) -> None:
    """Wait until the display has `number` readings."""
    await display.until("SELECT count(*) AS number FROM readings HAVING number = ?", [number])


async def count(node: Node) -> int:
    """Count a device's readings."""
    return await (await readings_of(node)).count()


async def main(folder: str) -> None:
    """Simulate three days."""
    first, second, third = (FIRST_DAY + timedelta(days=number) for number in range(3))
    async with Node.open(f"{folder}/sensor", name="sensor") as sensor:
        invite = await sensor.invite()
        async with Node.open(f"{folder}/display", name="display", invite=invite.invite) as display:
            await sensor.set_role("display", "reader")
            await readings_of(display)
            await days_of(display)

            await log_day(sensor, first)
            await log_day(sensor, second)
            for each in await until_days(display, 2):
                print(f"{each.day:%d %B}: {each.readings} readings, mean {each.mean} °C, highest {each.highest} °C")
            await sensor.wait_synced("display")
            print("readings at the sensor:", await count(sensor), "at the display:", await count(display))

            for node in (display, sensor):  # enable raw tables on the receiver first, then on the sender
                await node.set_policy("replicate_raw_ingress", True)
            await until_readings(display, 2 * PER_DAY)
            await sensor.wait_synced("display")
            print("with raw tables enabled on both, at the display:", await count(display))

            for node in (sensor, display):  # the display keeps its readings but receives no more
                await node.set_policy("replicate_raw_ingress", False)
            await log_day(sensor, third)
            await until_days(display, 3)
            await sensor.wait_synced("display")
            print("after a third day, at the sensor:", await count(sensor), "at the display:", await count(display))

            rows, events = await drop_older(sensor, third)
            print(f"{rows} rows and {events} events dropped, at the sensor:", await count(sensor))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(folder))
