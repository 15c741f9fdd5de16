"""When a node signs its progress report."""

from types import SimpleNamespace

from meshnode.mesh.progress.report_exchange import BULK_EVENTS, MAX_POSTPONED_ROUNDS, ReportExchange


def postponed(*events_per_round):
    context = SimpleNamespace(site=bytes(32), next_position=1)
    exchange = ReportExchange(SimpleNamespace(engine=SimpleNamespace(context=context)), lambda: True)
    for events in events_per_round:
        context.next_position += events
        yield exchange._postpone_signing()


def test_a_report_is_postponed_only_until_a_bulk_transfer_ends():
    assert list(postponed(1, BULK_EVENTS, BULK_EVENTS, 0, BULK_EVENTS - 1)) == [False, True, True, False, False]


def test_a_long_transfer_still_produces_reports():
    cycle = [True] * MAX_POSTPONED_ROUNDS + [False]
    assert list(postponed(*[BULK_EVENTS] * 2 * len(cycle))) == cycle * 2
