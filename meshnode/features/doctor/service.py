"""The `doctor` operation on an open node."""

from __future__ import annotations

from collections.abc import Sequence

from meshnode.api.interface import Operations
from meshnode.api.views.doctor import DoctorView
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.settings.service import ConfigSource
from meshnode.runtime.runtime import Runtime
from meshnode.runtime.storage import wall_ms


class DoctorService:
    def __init__(self, runtime: Runtime, config: ConfigSource, node: Operations) -> None:
        self._runtime = runtime
        self._config = config
        self._node = node

    async def doctor(self, checks: Sequence[str] = ()) -> DoctorView:
        from meshnode.features.doctor.checks import diagnose  # most nodes never run the probes

        runtime, config = self._runtime, (await self._config.effective()).config
        context = DiagnosticContext(
            runtime.home, wall_ms(), config, self._node, runtime.storage.file, running=runtime.running
        )
        return await diagnose(context, checks)
