"""Random pairs of edits to a note whose lines have hidden identities, and a judge of their merges.

Each line has a name of its own among common words, so the judge can tell what became of it. The merge sees only text.
"""

import re
from dataclasses import dataclass, replace
from itertools import combinations, count

STYLES = ("checklist", "numbered", "outline", "sections", "prose")
WORDS = ["call", "buy", "the", "a", "for", "with", "about", "send", "check", "today", "soon", "again", "new", "old"]
WORDS += ["and", "to", "before", "after"]
SYLLABLES = ["ba", "de", "fi", "go", "ku", "la", "me", "ni", "po", "ru"]


@dataclass(frozen=True)
class Item:
    name: str
    before: tuple[str, ...]
    after: tuple[str, ...]
    depth: int = 0  # -1 for a heading
    done: bool = False


class Author:
    """Writes and edits the notes of one style."""

    def __init__(self, rng, style):
        self.rng, self.style, self._numbers = rng, style, count(rng.randrange(100, 800))

    def item(self, depth=0):
        name = "Q" + "".join(SYLLABLES[int(digit)] for digit in str(next(self._numbers)))
        most = 8 if self.style == "prose" else 2
        return Item(name, *(tuple(self.rng.choices(WORDS, k=self.rng.randint(most // 4, most))) for _ in "ab"), depth)

    def note(self):
        items = []
        for _ in range(self.rng.randint(0, 14)):
            items.append(self.item(self._depth_after(items)))
        return items

    def _depth_after(self, above):
        if self.style == "outline":
            return self.rng.randint(0, above[-1].depth + 1) if above else 0
        return -(self.rng.random() < (0.25 if above else 0.9)) if self.style == "sections" else 0

    def edited(self, note):
        """Return the note after one to three edits, and the names of the lines that were moved."""
        items, moved = list(note), set()
        for _ in range(self.rng.randint(1, 3)):
            action = self.rng.choice(["tick", "tick", "edit", "edit", "insert", "insert", "indent", "move", "delete"])
            if action == "insert" or not items:
                at = self.rng.choice([len(items), self.rng.randint(0, len(items))])
                items.insert(at, self.item(self._depth_after(items[:at])))
                continue
            at = self.rng.randrange(len(items))
            end = next((i for i in range(at + 1, len(items)) if items[i].depth <= items[at].depth), len(items))
            if action == "delete":  # sometimes for another item with the same common words
                similar = replace(items[at], name=self.item().name, done=False)
                is_replaced = self.style != "prose" and similar.depth >= 0 and self.rng.random() < 0.3
                items[at:end] = [similar] * is_replaced
            elif action == "move":
                block, items = items[at:end], items[:at] + items[end:]
                to = self.rng.choice([i for i, x in enumerate(items) if x.depth <= block[0].depth] + [len(items)])
                items[to:to] = block
                moved |= {each.name for each in block}
            elif action == "indent" and self.style == "outline":
                step = -1 if items[at].depth and self.rng.random() < 0.5 else 1
                items[at:end] = [replace(each, depth=each.depth + step) for each in items[at:end]]
            elif action == "tick" and self.style != "prose" and items[at].depth >= 0:
                items[at] = replace(items[at], done=not items[at].done)
            else:
                part = self.rng.choice(["before", "after"])
                words = list(getattr(items[at], part))
                where = self.rng.randint(0, len(words))
                words[where : where + self.rng.randint(0, 1)] = [self.rng.choice(WORDS)]
                items[at] = replace(items[at], **{part: tuple(words)})
        return items, moved

    def text(self, items):
        lines = []
        for number, item in enumerate(items, 1):
            words = " ".join([*item.before, item.name, *item.after])
            marker = f"{number}." if self.style == "numbered" else "-"
            if self.style == "prose" or item.depth < 0:
                lines.append("\n" * bool(lines) + "# " * (item.depth < 0) + words)
            else:
                lines.append(f"{'  ' * item.depth}{marker} [{'x' if item.done else ' '}] {words}")
        return "".join(f"{line}\n" for line in lines)


def parse(text):
    items = []
    for line in filter(None, text.split("\n")):
        indent, heading, box, words = re.match(r"( *)(# )?(?:\S+ \[(.)\] )?(.*)", line).groups()
        before, name, after = re.split(r"(Q\w+)", words, maxsplit=1)
        depth = -1 if heading else len(indent) // 2
        items.append(Item(name, tuple(before.split()), tuple(after.split()), depth, box == "x"))
    return items


def facts(items):
    """Return what a merge must keep about each line."""
    found = {}
    for at, item in enumerate(items):
        parent = next((each.name for each in reversed(items[:at]) if each.depth < item.depth), None)
        found[item.name] = {**vars(item), "parent": parent}
    return found


def mistake(old, sides, text):
    """Return what is wrong with the merge of two `(items, moved)`, or None. Numbers and blank lines are not judged."""
    merged = parse(text)
    before, one, other, result = map(facts, (old, sides[0][0], sides[1][0], merged))
    expected = (one.keys() & other.keys()) | ((one.keys() | other.keys()) - before.keys())
    if sorted(each.name for each in merged) != sorted(expected):
        return "a line is lost, doubled or back"
    for name in before.keys() - expected:
        if any({**side.get(name, before[name]), "parent": 0} != {**before[name], "parent": 0} for side in (one, other)):
            return f"the edit of {name} is lost"
    for name in expected:
        for key, value in result[name].items():
            versions = [side[name][key] for side in (one, other) if name in side]
            changed = [each for each in versions if name not in before or each != before[name][key]] or versions
            if key in ("before", "after") and len(set(changed)) > 1:
                if not _has_both_edits(before[name][key], changed, value):
                    return f"the words of {name} are mixed up"
            # A line that was under no heading may come under one that the other side has put above all such lines.
            elif set(changed) != {value} and not (key == "parent" and changed[0] is None and value not in before):
                return f"{name} has the wrong {key}"
    moved, place = sides[0][1] | sides[1][1], {each.name: at for at, each in enumerate(merged)}
    for (items, _), (_, moved) in zip(sides, sides[::-1], strict=True):
        for first, second in combinations((each.name for each in items if each.name in place), 2):
            follows_move = not moved.isdisjoint(_with_ancestors(result, first) | _with_ancestors(result, second))
            # Two moves can give one order, and a new line goes with the neighbors that the other side has moved.
            is_new = first not in before or second not in before
            if (
                place[first] > place[second]
                and not follows_move
                and not (is_new and _kept_neighbor(items, place, before))
            ):
                return f"{first} and {second} have changed places"
    return None


def _has_both_edits(old, versions, merged):
    words = {*old, *merged, *versions[0], *versions[1]}
    counts = ([each.count(word) for each in (old, *versions, merged)] for word in words)
    return all(result in (one + other - was, one if one == other else None) for was, one, other, result in counts)


def _with_ancestors(found, name):
    return {name} | _with_ancestors(found, found[name]["parent"]) if name else set()


def _kept_neighbor(items, place, before):
    """Return whether every new line still follows the old line before it, or precedes the one after it."""
    names = [each.name for each in items if each.name in place]
    old = sorted((name for name in place if name in before), key=place.get)

    def around(name, among, position):
        earlier = [each for each in among if position(each) < position(name)]
        return earlier[-1:], among[len(earlier) :][:1]

    own = [name for name in names if name in before]
    pairs = ((around(name, own, names.index), around(name, old, place.get)) for name in names if name not in before)
    return all(was[0] == now[0] or was[1] == now[1] for was, now in pairs)
