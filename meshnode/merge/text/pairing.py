"""Find which line of the ancestor each line of a side was, by its content.

A line is recognized anywhere if its text is unique, in the whole text or under its parent, or clearly resembles one
other. The rest are paired between the recognized lines that have not moved. A pair of unequal or repeated lines is a
guess, which `Side.is_certain` checks if it matters.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Sequence
from functools import cache
from itertools import pairwise, product
from typing import Final

from meshnode.merge.differences import Budget, hunks
from meshnode.merge.text.outline import TOP, Outline
from meshnode.merge.text.words import letters_by_word

_MOST_COMPARED: Final = 2500  # pairs of lines, in the whole text or in one changed stretch
_MARGIN: Final = 0.15  # by which a line must resemble its own version more than any other line
_SHORT_WORDS: Final = 12
_SHORT_LETTERS: Final = 30  # for scripts in which each character counts as a word


class Side:
    """One edited text, and what it did to the ancestor. The lines that it added get ids from `first_id` on."""

    def __init__(self, old: Outline, new: Outline, first_id: int, budget: Budget) -> None:
        self.old, self.new, self._budget = old, new, budget
        self._letters = cache(letters_by_word)
        self.doubtful = set[int]()  # lines that may be taken for a copy, or seem both edited and moved
        self._replacements = dict[int, Sequence[int]]()  # for each changed or deleted line, the lines in its place
        self._written = list[int]()  # the indexes of the lines with new text
        self._pairs = self._recognize()  # the id of each line that was in the ancestor, by its index
        edited = self._recognize_edited()
        pairs = sorted((self._pairs | edited).items())
        unmoved = _longest_rising(pairs)
        self.moved = {line_id for _, line_id in {*pairs} - {*unmoved}}
        # Of two lines that have changed places, either may have moved. Searching backwards finds the other one.
        backwards = _longest_rising([(at, -line_id) for at, line_id in reversed(pairs)])
        self._maybe_moved = self.moved | {line_id for _, line_id in pairs} - {-line_id for _, line_id in backwards}
        for at, line_id in edited.items():
            self._pairs[at], self._replacements[line_id] = line_id, [at]
            self._written.append(at)
        self.doubtful |= self.moved.intersection(edited.values())
        for (start, old_start), (end, old_end) in pairwise([(-1, -1), *unmoved, (len(new.lines), len(old.lines))]):
            if end > start + 1 or old_end > old_start + 1:
                self._pair_between(range(old_start + 1, old_end), range(start + 1, end))
        self.ids = [self._pairs.get(at, first_id + at) for at in range(len(new.lines))]
        self.index = {line_id: at for at, line_id in enumerate(self.ids)}
        self._new_parents = defaultdict[int, set[int]](set)  # by former parent, its children's present ones
        for line_id in self._pairs.values():
            self._new_parents[old.parents[line_id]].add(self.parent(line_id))

    def ignore_moves(self) -> None:
        """Take this side's order as it is, without treating any line as moved on purpose."""
        self.moved, self._maybe_moved = set(), set()

    def parent(self, line_id: int) -> int:
        at = self.new.parents[self.index[line_id]]
        return TOP if at == TOP else self.ids[at]

    def has_changed(self, line_id: int) -> bool:
        """Return whether this side has edited or deleted a line."""
        at = self.index.get(line_id)
        return at is None or not self.new.lines[at].says_the_same(self.old.lines[line_id])

    def may_have_moved(self, line_id: int) -> bool:
        has_other_parent = self.old.lines[line_id].is_item and self.parent(line_id) != self.old.parents[line_id]
        return has_other_parent or line_id in self._maybe_moved

    def has_left_parent(self, line_id: int) -> bool:
        """Return whether a line has another parent, other than a new one in place of its former one."""
        former, present = self.old.parents[line_id], self.parent(line_id)
        return former != present and (former in self.index or present < len(self.old.lines))

    def gained_beside(self, line_id: int) -> Counter[str]:
        """Return the words that are new in a line's neighbors, as when its paragraph has been wrapped again."""
        before, after = (
            self._letters(" ".join(line.text for line in lines[max(at - 1, 0) : at] + lines[at + 1 : at + 2]))
            for lines, at in ((self.old.lines, line_id), (self.new.lines, self.index[line_id]))
        )
        return after - before

    def is_certain(self, line_id: int, *, is_task: bool = False) -> bool:
        """Return whether a line that this side has kept is still the same line, and not another in its place."""
        at, line = self.index[line_id], self.old.lines[line_id]
        text, has_same_parent = self.new.lines[at].text, self.parent(line_id) == self.old.parents[line_id]
        if text == line.text or line_id in self.doubtful:
            # Under another parent it may be a new copy, and the line itself edited in place.
            edits = (self.new.lines[each].text for each in (() if has_same_parent else self._written))
            return line_id not in self.doubtful and all(self._share_kept(text, each) < 1 for each in edits)
        # "Call the plumber" is another task than "Call the dentist", so a short item or heading must keep its words.
        words = self._letters(line.text)
        is_short = (is_task or line.is_task) and (len(words) < _SHORT_WORDS or words.total() < _SHORT_LETTERS)
        if self._share_kept(line.text, text) < (1 if is_short else 0.5):
            return False
        rivals = [(line.text, self.new.lines[each].text) for each in self._written if each != at]
        rivals += [(self.old.lines[each].text, text) for each in self._replacements if each != line_id]
        least = self._likeness(line.text, text) - _MARGIN
        return all(self._likeness(*each) < least for each in rivals)

    def is_same_parent(self, line_id: int) -> bool:
        """Return whether the other side's new children still belong under a line."""
        return line_id in self._new_parents[line_id] or (line_id in self.index and self.is_certain(line_id))

    def has_replaced_parent(self, former: int, present: int) -> bool:
        """Return whether this side has put a line of its own above all the children of one that it lacks."""
        return former not in self.index and present >= len(self.old.lines) and self._new_parents[former] == {present}

    def successors(self, line_id: int) -> list[str]:
        """Return the texts that a line may have become, although it seems deleted: rewritten, moved or joined."""
        text, in_place = self.old.lines[line_id].text, self._replacements[line_id]
        return [
            self.new.lines[at].text
            for at in self._written
            if (at in in_place and at not in self._pairs) or self._share_kept(text, self.new.lines[at].text) > 0.5
        ]

    def _recognize(self) -> dict[int, int]:
        old, new = self.old, self.new
        by_text, texts = _unique(each.text for each in old.lines), _unique(each.text for each in new.lines)
        by_place, places = (
            _unique(zip(each.parents, (x.text for x in each.lines), strict=True)) for each in (old, new)
        )
        pairs = {TOP: TOP}
        for at, (line, parent) in enumerate(zip(new.lines, new.parents, strict=True)):
            line_id = by_text.get(line.text) if line.text in texts else None
            if line_id is None and parent in pairs and (parent, line.text) in places:
                line_id = by_place.get((pairs[parent], line.text))
            if line_id is not None:
                pairs[at] = line_id
        del pairs[TOP]
        return pairs

    def _recognize_edited(self) -> dict[int, int]:
        """Pair the lines whose text is new with those whose text is gone, where each is the other's closest match."""
        old, new = (_unique(line.text for line in each.lines) for each in (self.old, self.new))
        was, now = ({line.text for line in each.lines} for each in (self.old, self.new))
        gone, written = [text for text in old if text not in now], [text for text in new if text not in was]
        if len(gone) * len(written) > _MOST_COMPARED:
            return {}
        scores = {pair: self._likeness(*pair) for pair in product(gone, written)}
        pairs = {}
        for before, after in (pair for pair, score in scores.items() if score > 0.5):
            rivals = {*product([before], written), *product(gone, [after])} - {(before, after)}
            if all(scores[each] < scores[before, after] - _MARGIN for each in rivals):
                pairs[new[after]] = old[before]
        return pairs

    def _pair_between(self, old_range: range, new_range: range) -> None:
        """Pair the remaining lines between two unmoved ones: first those with equal text, and then the edited ones."""
        ids = [each for each in old_range if each not in self.moved]
        indexes = [each for each in new_range if each not in self._pairs]
        before, after = [self.old.lines[each].text for each in ids], [self.new.lines[each].text for each in indexes]
        counts, new_counts = Counter(before), Counter(after)
        has_moves = len(ids) + len(indexes) < len(old_range) + len(new_range)
        doubtful = {text for text in counts & new_counts if has_moves or counts[text] != new_counts[text]}
        old_at = new_at = 0
        for hunk in hunks(before, after, self._budget):
            start = new_at + hunk.start - old_at
            self._pairs.update(zip(indexes[new_at:start], ids[old_at : hunk.start], strict=True))
            old_at, new_at = hunk.end, start + len(hunk.new)
            self._pair_edits(ids[hunk.start : hunk.end], indexes[start:new_at])
            doubtful.update(text for text in hunk.new if text in counts)
        self._pairs.update(zip(indexes[new_at:], ids[old_at:], strict=True))
        self.doubtful.update(each for each, text in zip(ids, before, strict=True) if text in doubtful)

    def _pair_edits(self, ids: list[int], indexes: list[int]) -> None:
        """Pair a stretch of lines with those that replaced it: the most similar first, and equally many in order."""
        self._replacements |= dict.fromkeys(ids, indexes)
        self._written += indexes
        found = [(-1, -1), (len(ids), len(indexes))]  # positions in the two lists
        if 1 < len(ids) * len(indexes) <= _MOST_COMPARED:
            before, after = [self.old.lines[each].text for each in ids], [self.new.lines[each].text for each in indexes]
            scores = [(self._likeness(before[i], after[j]), i, j) for i, j in product(*map(range, found[1]))]
            for score, i, j in sorted(scores, reverse=True):
                if score > 0.3 and all((i - x) * (j - y) > 0 for x, y in found):
                    found.append((i, j))
        for (i, j), (next_i, next_j) in pairwise(sorted(found)):
            count = next_i - i if next_i - i == next_j - j else 1
            self._pairs.update((indexes[j + step], ids[i + step]) for step in range(i < 0, count))

    def _common_letters(self, one: str, other: str) -> int:
        first, second = self._letters(one), self._letters(other)
        self._budget.spend(5 + len(first))
        return sum(min(count, second[word]) for word, count in first.items() if word in second)

    def _share_kept(self, before: str, after: str) -> float:
        return self._common_letters(before, after) / (self._letters(before).total() or 1)

    def _likeness(self, one: str, other: str) -> float:
        return 2 * self._common_letters(one, other) / (self._letters(one).total() + self._letters(other).total() or 1)


def _unique[Key: Hashable](keys: Iterable[Key]) -> dict[Key, int]:
    """Return the index of each key that occurs once."""
    found = dict[Key, int]()
    for at, key in enumerate(keys):
        found[key] = -1 if key in found else at
    return {key: at for key, at in found.items() if at >= 0}


def _longest_rising(pairs: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the longest selection of pairs whose second values rise, by patience sorting."""
    ends, previous = list[int](), list[int]()  # `ends[n]` is where the best selection of n + 1 pairs ends
    for at, (_, value) in enumerate(pairs):
        is_next = not ends or pairs[ends[-1]][1] < value
        length = len(ends) if is_next else bisect_left(ends, value, key=lambda each: pairs[each][1])
        previous.append(ends[length - 1] if length else -1)
        ends[length : length + 1] = [at]
    chain, at = [], ends[-1] if ends else -1
    while at >= 0:
        chain.append(pairs[at])
        at = previous[at]
    return chain[::-1]
