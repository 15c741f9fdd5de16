"""The rules of `visibility.py`, applied to whole tables by brute force.

A row is a dict with its values, its `table` and the `time` of its claims. If its table has birth tokens, it has a
`token`, and each reference `column` has the parent's in `column_token`.
"""

from typing import NamedTuple


class Table(NamedTuple):
    key: tuple
    columns: tuple
    uniques: tuple = ()
    references: tuple = ()  # column, parent table, parent column, whether it is set to null
    check: object = lambda row: True
    merges: tuple = ()  # the uniques whose rule is `merge`
    is_dense: bool = False


class Outcome(NamedTuple):
    view: dict
    hidden: str = ""  # invalid, orphan, duplicate or clash
    winner: object = None


def decide(schema, groups, rows):
    """Return the outcome of each row, by name. `groups` has lists of table names, parents first."""
    state = {name: Outcome(row, "invalid") for name, row in rows.items() if not schema[row["table"]].check(row)}
    for group in groups:
        members = sorted(name for name, row in rows.items() if row["table"] in group and name not in state)
        strikes = dict.fromkeys(members, 0)
        while True:
            attempt = _attempt(schema, rows, {**state, **{name: Outcome(rows[name]) for name in members}}, strikes)
            usurpers = {
                attempt[name].winner for name in members if _lost_for_nothing(schema, rows, attempt, name, members)
            }
            if all(strikes[name] == 2 for name in usurpers):
                break
            strikes.update({name: min(strikes[name] + 1, 2) for name in usurpers})
        state = attempt
    return state


def _attempt(schema, rows, state, strikes):
    while True:
        shown = [name for name in strikes if not state[name].hidden]
        followed = {name: _follow(schema, rows, state, name, strikes) for name in shown}
        if any(state[name] != outcome for name, outcome in followed.items()):
            state = {**state, **followed}
            continue
        kept, losers = [], {}
        for name in sorted(shown, key=lambda name: _precedence(schema, state, shown, strikes, name)):
            if not any(_clash(schema, state[each].view, state[name].view) for each in kept):
                kept.append(name)
        for name in set(shown) - set(kept):
            view, table = state[name].view, schema[state[name].view["table"]]
            winners = [each for each in kept if _clash(schema, state[each].view, view)]
            candidates = winners if table.merges or table.is_dense else winners[:1]
            survivors = [each for each in candidates if _is_duplicate(table, state[each].view, view)]
            winner, is_equal = (survivors or winners)[0], bool(survivors)
            stage = (strikes[winner] == 1, not is_equal)
            losers.setdefault(stage, {})[name] = Outcome(view, "duplicate" if is_equal else "clash", winner)
        if not losers:
            return state
        state = {**state, **losers[min(losers)]}


def _follow(schema, rows, state, name, group):
    row = rows[name]
    table, view, hidden = schema[row["table"]], dict(row), ""
    for column, parent_table, target, set_null in table.references:
        if row[column] is None:
            continue
        named = [
            each
            for each in sorted(state)
            if rows[each]["table"] == parent_table
            and row[column] in (rows[each][target], None if each in group else state[each].view[target])
            and row.get(f"{column}_token") in (None, rows[each].get("token"))
        ]
        if any(not state[each].hidden and state[each].view[target] == row[column] for each in named):
            continue
        survivors = [found for each in named if (found := _survivor(state, each))]
        if survivors or set_null:
            view[column] = state[survivors[0]].view[target] if survivors else None
        else:
            hidden = "orphan"
    return Outcome(view, hidden) if table.check(view) else Outcome(row, "orphan")


def _survivor(state, name):
    while state[name].hidden == "duplicate":
        name = state[name].winner
    return None if state[name].hidden else name


def _clash(schema, one, other):
    table = schema[one["table"]]
    return one["table"] == other["table"] and _share(one, other, (table.key, *table.uniques))


def _share(one, other, uniques):
    return any(all(one[column] is not None and one[column] == other[column] for column in each) for each in uniques)


def _is_duplicate(table, one, other):
    is_equal = all(one[column] == other[column] for column in table.columns)
    return _share(one, other, table.merges) or (is_equal and (not table.is_dense or _share(one, other, table.uniques)))


def _precedence(schema, state, shown, strikes, name):
    def seniority(each):
        return strikes[each] == 2, state[each].view.get("token", 0), each

    view = state[name].view
    key = ("table", *schema[view["table"]].key)
    same_id = [each for each in shown if all(state[each].view.get(column) == view[column] for column in key)]
    older = [each for each in same_id if seniority(each) <= seniority(name)] if "token" in view else [name]
    return strikes[name] == 2, max(state[each].view["time"] for each in older), seniority(name)


def _lost_for_nothing(schema, rows, state, name, group):
    if state[name].winner is None or _survivor(state, name):
        return False
    view = _follow(schema, rows, state, name, group).view
    return not any(_clash(schema, view, each.view) for each in state.values() if not each.hidden)
