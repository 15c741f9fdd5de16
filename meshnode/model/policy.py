"""The replication policy: table classes, the opt-in for raw tables, and their replay budget (protocol §8.7).

The policy is checked in both directions: before an event is staged or resent, and before a received one is applied.
"""

import math
from enum import StrEnum
from typing import Final

import msgspec

from meshnode.model.scope import Scope

DAY_MS: Final = 86_400_000
NEVER: Final = 2**64  # above every HLC's physical time, so nothing replicates


class TableClass(StrEnum):
    """A table's replication class. Each node sets it independently."""

    SHARED = "shared"
    RAW = "raw"  # replicates only while `replicate_raw_ingress` is on, and only within the replay budget
    PRIVATE = "private"  # never sent or accepted


class Policy(msgspec.Struct, frozen=True):
    """The settings that decide what replicates. `scope` is the set of tables that this node asks its peers for."""

    scope: Scope = msgspec.field(default_factory=Scope)
    replicate_raw_ingress: bool = False
    replay_budget_days: int = 0  # 0: unlimited

    def days(self, table_class: TableClass) -> float:
        """Return how many days of history this class replicates: 0 for none, infinity for all."""
        if table_class is TableClass.SHARED:
            return math.inf
        # The third class, raw, replicates only with the opt-in. A budget of 0 means no limit.
        if table_class is TableClass.PRIVATE or not self.replicate_raw_ingress:
            return 0
        return self.replay_budget_days or math.inf

    def oldest_ms(self, table_class: TableClass, now_ms: int) -> int:
        """Return the physical time of the oldest events of this class that replicate now."""
        days = self.days(table_class)
        if days == math.inf:
            return 0
        return max(now_ms - int(days) * DAY_MS, 0) if days else NEVER

    def takes(self, schema: str, table: str, table_class: TableClass) -> bool:
        """Return whether this node accepts any events of the table from peers."""
        return self.days(table_class) > 0 and self.scope.contains(schema, table)

    def accepts_full_history(self, schema: str, table: str, table_class: TableClass) -> bool:
        """Return whether events of any age are accepted. Only then may the table's watermarks be sent or trusted."""
        return self.days(table_class) == math.inf and self.scope.contains(schema, table)
