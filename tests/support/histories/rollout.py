"""Take an application through its releases on several devices, and repeat each step on one plain file."""

import sqlite3
from collections import Counter
from itertools import count
from pathlib import Path
from typing import NamedTuple

from meshnode.testing import BlockingLocalMesh
from support.histories.contents import Contents
from support.nodes import PATIENCE_S


class Application:
    """Each history has a subclass. A `file` has the `path` and `connection_class` of a `Database`."""

    releases = ()  # the migration tool's target for each
    local = ()  # for `node.database`
    profile = None  # likewise
    per_device = ()  # patterns of the tables whose rows are not compared
    generated = ()  # patterns of "table.column", where the plain file has another random value or time
    maybe_copied = ()  # the tables that an upgrade adds while it drops another (migrations.md, Renames)

    def migrate(self, file, release):
        raise NotImplementedError

    def edit(self, file, release, user, number):
        """Write as the user of one device would, with values that follow from the edit's `number`."""
        raise NotImplementedError

    def decide(self, node, file, plain):
        """Resolve the conflicts that the history cannot avoid, each for the side that the `plain` file has."""


class PlainFile(NamedTuple):
    path: Path
    connection_class: type = sqlite3.Connection


class Rollout:
    def __init__(self, application, mesh, folder):
        self._application, self._mesh, self._folder = application, mesh, folder
        self._plain = PlainFile(folder / "plain.db")
        self._devices = {}  # each one's node and file, by name
        self._numbers = count(1)

    def run(self):
        (desk,) = self._mesh
        last = len(self._application.releases) - 1
        self._application.migrate(self._plain, 0)
        self._install("desk", desk, 0)
        self._edit("desk", 0)
        self._install("laptop", self._mesh.add("laptop"), 0)
        self._compare("the second installation")
        self._edit("laptop", 0)
        self._compare("the first edits")

        for release in range(1, last + 1):
            if release % 2:
                self._upgrade("desk", "laptop", release)
            else:
                self._mesh.partition()
                self._upgrade("laptop", "desk", release)
                self._mesh.heal()
                self._sync()  # each may answer the other's migration with repairs
                self._application.decide(*self._devices["desk"], self._plain)
            self._keep_late_rows()
            self._compare(f"release {release}")

        tablet = self._mesh.add("tablet")
        self._sync()  # unlike the laptop, it has the mesh's rows when it installs
        self._install("tablet", tablet, last)
        self._compare("an installation after pairing")

        phone = self._mesh.add("phone", paired=False)
        self._install("phone", phone, last)
        self._edit("phone", last)
        phone.join(desk.invite().invite)
        self._compare("an installation before pairing")

        for name in self._devices:
            self._start(name, last)
            self._edit(name, last)
        self._compare("a start with nothing to migrate")

    def _install(self, name, node, release):
        options = {"local": self._application.local, "profile": self._application.profile}
        self._devices[name] = node, node.database(self._folder / f"{name}.db", **options)
        self._start(name, release)

    def _upgrade(self, first, second, release):
        """Upgrade two devices in turn. In between, each is used at its own release."""
        self._start(first, release)
        self._edit(second, release - 1)
        self._application.migrate(self._plain, release)
        self._edit(first, release)
        self._sync()
        self._start(second, release)

    def _keep_late_rows(self):
        """Keep each row that a device lacked when it filled a table that may be a renamed one."""
        self._sync()
        for node, _ in self._devices.values():
            for each in node.conflicts():
                if each.table in self._application.maybe_copied and (each.column, each.ours.value) == (None, None):
                    node.resolve_conflict(each.id, prefer=each.theirs.site)

    def _start(self, name, release):
        _, file = self._devices[name]
        with file.migration(version=release):
            self._application.migrate(file, release)

    def _edit(self, name, release):
        (_, file), number = self._devices[name], next(self._numbers)
        for each in file, self._plain:
            self._application.edit(each, release, name, number)

    def _sync(self):
        self._mesh.wait_synced(timeout_s=3 * PATIENCE_S)

    def _compare(self, step):
        """Assert that the devices have equal rows, which are the plain file's apart from ids, and report no problem."""
        self._sync()
        plain, first = Contents(self._plain.path, self._application), None
        for name, (node, file) in self._devices.items():
            contents, where = Contents(file.path, self._application), f"{name}, after {step}"
            first = first or contents
            _assert_same(contents.schema, plain.schema, where)
            _assert_same(contents.rows_without_ids(), plain.rows_without_ids(), where)
            _assert_same(contents.exact_rows(), first.exact_rows(), where)
            _assert_same(_problems(node), Counter(), where)


def _problems(node):
    with node.follow_status() as statuses:
        warnings = next(statuses).warnings
    pauses = [each.problem for each in node.adopted_files() if each.problem]
    return Counter(map(str, [*pauses, *warnings, *node.conflicts()]))


def _assert_same(found, expected, where):
    lines = [f"extra: {each}" for each in found - expected] + [f"missing: {each}" for each in expected - found]
    assert not lines, "\n".join([where, *lines])


def assert_ends_like_a_plain_file(application, folder):
    with BlockingLocalMesh("desk") as mesh:
        Rollout(application, mesh, folder).run()
