"""Result types of the clock operations."""

from meshnode.api.views.common import View


class ClockStatus(View, frozen=True, kw_only=True):
    """The system clock and the hybrid logical clock that dates this device's writes."""

    wall_ms: int
    hlc: tuple[int, int]
    warning: str = ""  # why writes may not take effect on other devices, and how to fix it


class ClockRepair(View, frozen=True, kw_only=True):
    """The number of future-dated events and membership records that were reissued."""

    events: int
    records: int
