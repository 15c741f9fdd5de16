"""Members form a chain. One end signs reports with a fast clock, then loses its disk and corrects the clock."""

from dataclasses import replace
from itertools import pairwise, permutations
from unittest.mock import patch

from meshnode.mesh.progress import report_jobs
from meshnode.mesh.progress.holdings import read_holdings
from meshnode.mesh.progress.report_lag import ReportReader
from meshnode.mesh.replication.peer_status import MeshSnapshot, peer_views
from sim.accidents import Accident, PlantedFault
from sim.books import name_of, names_a_row
from sim.plan import HOSTILE
from sim.reports import JOB
from sim.schedule import SECOND
from sim.watch import Checker


def chain(plan):
    members = max(plan.members, 3)
    edges = (*pairwise(range(1, members + 1)), *(edge for edge in plan.edges if HOSTILE in edge))
    weather = dict.fromkeys(edges, plan.weather[plan.edges[0]])
    return replace(plan, members=members, edges=edges, weather=weather, reports=True)


def schedule(world):
    node = world.nodes[0]
    node.clock_error_us = 200 * SECOND

    def lose_disk():
        world.crash(node)
        node.restore(node.first_copy())
        node.clock_error_us = 0

    world.schedule.after(world.plan.trouble_us * 0.7, lose_disk)


def mesh_of(node):
    return MeshSnapshot(node, node.running.context.membership, node.site, {}, node.running.wall_ms())


class ReportsTrue(Checker):
    """A report that reads as up to date was signed by a member that held all of the reader's events."""

    def __init__(self, world):
        super().__init__(world)
        self._held_at_signing = {}

    def after(self, node, name, side, job, outcome):
        if name != JOB:
            return
        books, mesh = self.world.watch.books, mesh_of(node)
        if outcome.signed:
            self._held_at_signing[outcome.reports[node.site].data] = set(books.held[node.number].events)
        if read_holdings(node).thinned or any(each.content.thinned for each in outcome.reports.values()):
            return  # watermarks decide then, and `WatermarksTrue` checks those
        for site, report in outcome.reports.items():
            stored, held = mesh.report_of(site), self._held_at_signing.get(report.data)
            if stored is None or held is None:
                continue
            lag = mesh.reports.lag(stored)
            if lag.behind or lag.ahead:
                continue
            self.world.happened["up to date by a report"] += 1
            for data in books.held[node.number].events.keys() - held:
                if names_a_row(event := books.events[data]) and event.site in mesh.membership.by_site:
                    self.fail(f"node {node.number} believes that {site.hex()[:8]} has {name_of(event)}")


class ReportsArrive(Checker):
    """At rest, members without a connection see each other as up to date."""

    def open_ends(self):
        found, held = [], self.world.watch.books.held
        for node, other in permutations(self.world.live(), 2):
            if node.is_linked(other):
                continue
            if self.world.hostile and held[node.number].events.keys() != held[other.number].events.keys():
                continue  # its events over a quota never reach everyone
            view = next((each for each in peer_views(mesh_of(node)) if each.site == other.site.hex()), None)
            if view is not None and (view.behind or view.ahead):
                found.append(f"node {node.number} sees {other.number} {view.behind} behind, {view.ahead} ahead")
        return found


def ordered_by_wall_clock():
    sign = report_jobs._sign_if_changed

    def faulty(context, tx, latest):
        report = sign(context, tx, latest)
        return report and report_jobs.sign_report(context.key, context.mesh_id, context.env.wall_ms(), report.content)

    return patch.object(report_jobs, "_sign_if_changed", faulty)


def any_event_confirms_its_group():
    return patch.object(
        ReportReader, "_count_unconfirmed", lambda _self, ours, theirs, _days: 0 if theirs.events else ours.events
    )


ACCIDENT = Accident(
    schedule=schedule,
    adapt=chain,
    expected=frozenset({"another disk", "up to date by a report"}),
    checkers=(ReportsTrue, ReportsArrive),
    faults={
        "reports ordered by wall clock": PlantedFault(patch=ordered_by_wall_clock, checker="ReportsArrive", seed=1),
        "any event confirms its group": PlantedFault(patch=any_event_confirms_its_group, checker="ReportsTrue", seed=1),
    },
)
