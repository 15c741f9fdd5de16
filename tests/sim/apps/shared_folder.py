"""A storage provider that delays, reorders, truncates and restores the files in the devices' sync folders."""

from pathlib import Path

from sim.chance import Chance


class SharedFolder:
    """Each device has its own copy of the folder. The provider keeps every file that it has ever seen."""

    def __init__(self) -> None:
        self._versions: dict[Path, bytes] = {}

    def carry(self, source: Path, target: Path, chance: Chance) -> None:
        current = sorted(path.relative_to(source) for path in source.glob("*/[0-9a-f]*"))
        for name in current:
            self._versions.setdefault(name, (source / name).read_bytes())
        for name in chance.some(current, 0.8) + chance.some(list(self._versions), 0.1):
            data = self._versions[name]
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / name).write_bytes(data[: len(data) // 2] if chance.hit(0.15) else data)

    def finish(self, folders: list[Path]) -> None:
        """Deliver every current file whole, as the provider does in the end."""
        current = {path.relative_to(each): path for each in folders for path in sorted(each.glob("*/[0-9a-f]*"))}
        for name, path in current.items():
            data = self._versions.setdefault(name, path.read_bytes())
            for copy in (each / name for each in folders):
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(data)
