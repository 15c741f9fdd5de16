"""The demo's table: the IANA zone table `zone1970.tab` as the tzdata package ships it."""

from __future__ import annotations

from importlib import resources

from meshnode.api.views.common import RowChange
from meshnode.errors import StoreError

TABLE = "zones"
KEY = {"zone": "TEXT"}
COLUMNS = {"countries": "TEXT", "coordinates": "TEXT", "comments": "TEXT", "note": "TEXT"}


def zone_rows() -> list[RowChange]:
    """Read each zone's country codes, coordinates, name and optional comments."""
    try:
        text = (resources.files("tzdata") / "zoneinfo" / "zone1970.tab").read_text(encoding="utf-8")
    except (ModuleNotFoundError, OSError) as error:
        raise StoreError(f"the zone table is missing: install the tzdata package ({error})") from error
    return [_row(line) for line in text.splitlines() if line and not line.startswith("#")]


def _row(line: str) -> RowChange:
    countries, coordinates, zone, *comments = line.split("\t")
    columns = {"countries": countries, "coordinates": coordinates}
    if comments:
        columns["comments"] = comments[0]
    return RowChange(key={"zone": zone}, columns=columns)
