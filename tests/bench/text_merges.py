"""Count right, refused and wrong text merges beside `git merge-file`. Arguments: cases per style, and seed."""

import random
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.edited_notes import STYLES, Author, mistake

from meshnode.merge.rules import CONFLICT, merge_values
from meshnode.model.schema_records import MergeRule


def with_meshnode(ancestor, edit, winner):
    return merge_values(MergeRule.TEXT, ancestor, edit, winner)


def with_git(ancestor, edit, winner):
    with tempfile.TemporaryDirectory() as folder:
        paths = [Path(folder, name) for name in ("winner", "ancestor", "edit")]
        for path, text in zip(paths, (winner, ancestor, edit), strict=True):
            path.write_text(text)
        done = subprocess.run(["git", "merge-file", "-p", *paths], capture_output=True, text=True, check=False)
    return CONFLICT if done.returncode else done.stdout


def main(cases=1000, seed=1):
    rng = random.Random(seed)
    for style in STYLES:
        outcomes = {with_meshnode: Counter(), with_git: Counter()}
        for _ in range(cases):
            author = Author(rng, style)
            old = author.note()
            sides = author.edited(old), author.edited(old)
            texts = [author.text(each) for each in (old, sides[0][0], sides[1][0])]
            for merge, counts in outcomes.items():
                text = merge(*texts)
                counts["refused" if text is CONFLICT else "wrong" if mistake(old, sides, text) else "right"] += 1
        for merge, counts in outcomes.items():
            rates = (f"{name} {counts[name] / cases:6.1%}" for name in ("right", "refused", "wrong"))
            print(f"{style:10} {merge.__name__.removeprefix('with_'):9}", *rates, sep="  ")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
