"""Run many seeds in parallel, record their results so that a batch can resume, and summarize them."""

import multiprocessing
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from pathlib import Path

import msgspec


class Result(msgspec.Struct):
    seed: int
    report: str = ""  # the findings, and the command that replays the run
    failed: list[str] = []  # the checkers that have findings
    happened: dict[str, int] = {}
    seconds: float = 0
    options: str = ""  # those that, with the seed, determine the run


def run_each(work: Callable[[int], Result], seeds: Iterable[int], jobs: int) -> Iterator[Result]:
    """Yield each seed's result when it is ready. Each runs in a new process, so that no run can affect another."""
    threads = ThreadPoolExecutor(jobs)
    try:
        for future in as_completed([threads.submit(_in_new_process, work, seed) for seed in seeds]):
            yield future.result()
    finally:
        threads.shutdown(cancel_futures=True)


def _in_new_process(work: Callable[[int], Result], seed: int) -> Result:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        try:
            return process.submit(work, seed).result()
        except Exception as error:  # such as a crash of the interpreter, which must not end the batch
            return Result(seed, f"seed {seed}: run_ends: {error!r}", ["run_ends"])


class ResultFile:
    """A line of JSON for each finished seed. Without a path, nothing is recorded."""

    def __init__(self, path: Path | None, options: str) -> None:
        self._path, self._options = path, options

    def read(self, seeds: range) -> list[Result]:
        """Return the results of those seeds that have run with the same options."""
        lines = self._path.read_bytes().splitlines() if self._path and self._path.exists() else []
        results = (msgspec.json.decode(line, type=Result) for line in lines)
        return [each for each in results if each.seed in seeds and each.options == self._options]

    def add(self, result: Result) -> None:
        if self._path:
            with self._path.open("ab") as file:
                file.write(msgspec.json.encode(msgspec.structs.replace(result, options=self._options)) + b"\n")


def summary(results: Iterable[Result]) -> str:
    """Count what happened, and list the failing seeds under each checker."""
    happened, seeds = Counter[str](), defaultdict[str, list[int]](list)
    for result in results:
        happened.update(result.happened)
        for checker in result.failed:
            seeds[checker].append(result.seed)
    counts = ", ".join(f"{name} {count}" for name, count in sorted(happened.items()))
    kinds = "".join(f"\n  {checker}: {' '.join(map(str, sorted(each)))}" for checker, each in sorted(seeds.items()))
    return f"Occurrences: {counts or 'none'}\nSeeds that fail:{kinds or ' none'}"
