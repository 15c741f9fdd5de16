"""Tell the background readers of the status when to read again, so that an ordinary write does not wake them."""

from collections.abc import Callable

from meshnode.runtime.runtime import Runtime
from meshnode.util.tasks import change_of


def status_change(runtime: Runtime) -> Callable[[], bool]:
    """Return a condition that holds after a change to conflicts, files, members, schemas or failures, but not rows."""

    def version() -> object:
        context = runtime.storage.engine.context
        return (
            context,
            context.status_changes,
            context.generation,
            context.schema.version,
            runtime.supervisor.failures(),
        )

    return change_of(version)
