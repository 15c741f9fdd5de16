"""Run fuzz targets one after another, each in its own process."""

import argparse
import importlib
import multiprocessing
import pkgutil
import sys
import tempfile
from pathlib import Path

from fuzz import targets

TARGETS = [module.name for module in pkgutil.iter_modules(targets.__path__)]
OUTPUT = Path(__file__).parents[2] / "build" / "fuzz"


def fuzz(name, seconds, scratch):
    """Fuzz one target. libFuzzer ends the process, with a non-zero status after a finding."""
    import atheris

    tempfile.tempdir = scratch
    with atheris.instrument_imports(include=["meshnode"]):
        from fuzz.mutator import mutate

        target = importlib.import_module(f"fuzz.targets.{name}")
    corpus = OUTPUT / name / "corpus"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(target.seeds()):
        assert target.check(seed), f"seed {number} of {name} is not a valid input"
        (corpus / f"seed-{number}").write_bytes(seed)
    flags = [f"-max_total_time={seconds}", "-timeout=30", "-print_final_stats=1", f"-artifact_prefix={corpus.parent}/"]
    atheris.Setup([name, *flags, str(corpus)], target.check, custom_mutator=mutate)
    atheris.Fuzz()


def passes(name, seconds):
    with tempfile.TemporaryDirectory() as scratch:  # removed here, because libFuzzer skips Python's exit handlers
        process = multiprocessing.Process(target=fuzz, args=(name, seconds, scratch))
        process.start()
        process.join()
    return process.exitcode == 0


def main():
    parser = argparse.ArgumentParser(prog="python -m fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", default=TARGETS, help=f"default: {' '.join(TARGETS)}")
    parser.add_argument("--seconds", type=int, default=300, help="time per target (default: 300)")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run one saved input instead of fuzzing")
    options = parser.parse_args()
    if unknown := [name for name in options.targets if name not in TARGETS]:
        parser.error(f"unknown target {unknown[0]!r}; choose from {', '.join(TARGETS)}")
    if options.replay:
        for name in options.targets:
            accepted = importlib.import_module(f"fuzz.targets.{name}").check(options.replay.read_bytes())
            print(f"{name}: {'accepted' if accepted else 'rejected'}")
    elif failed := [name for name in options.targets if not passes(name, options.seconds)]:
        sys.exit(f"failed: {', '.join(failed)} (inputs are in {OUTPUT})")


if __name__ == "__main__":
    main()
