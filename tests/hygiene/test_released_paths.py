"""Public names can still be imported from the modules that defined them in a release."""

from importlib import import_module

import pytest

import meshnode
from meshnode import limits

RELEASED = {
    "control.attached.app": "Attached",
    "control.attached.blocking": "BlockingAttached",
    "errors": "BehindError",
    "model.policy": "TableClass",
    "node.blocking": "BlockingNode",
    "node.blocking_table": "BlockingTable",
    "node.bundleviews": "ExportView",
    "node.callbacks": "CallQueue",
    "node.change": "Change",
    "node.config": "Config",
    "node.configviews": "BeforeAfter",
    "node.conflict_views": "ConflictReceipt",
    "node.databases": "open_database",
    "node.discoverviews": "AnnouncementView",
    "node.doctorviews": "DoctorView",
    "node.eventviews": "EventPage",
    "node.home": "Home",
    "node.joining": "join",
    "node.memberviews": "LeaveView",
    "node.metricviews": "MetricView",
    "node.node": "Node",
    "node.opening": "Settings",
    "node.pairing_views": "CandidateView",
    "node.syncviews": "AskedView",
    "node.table": "Table",
    "node.threaded": "BlockingIterator",
    "node.transaction": "Transaction",
    "node.verifyviews": "ComparedEvent",
    "node.views": "AcknowledgedView",
    "node.where": "Where",
}


@pytest.mark.parametrize(("module", "name"), RELEASED.items())
def test_released_path_gives_the_public_object(module, name):
    assert getattr(import_module(f"meshnode.{module}"), name) is getattr(meshnode, name)


def test_limits_that_are_no_longer_used_keep_their_released_values():
    assert (limits.DATAGRAM_SIZES, limits.KEPT_PACKETS) == ((1232, 1372, 1444, 1452, 8952), 16_384)
