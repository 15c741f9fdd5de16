"""Read the pauses that members publish, and find the events that lie in them (protocol §27.8).

A site's store has never had an event of its own within one of its pauses. Such an event was therefore signed by another
copy of that store, and is *lost*: its author needs it back, and may have overwritten it unseen.
"""

from collections.abc import Iterable, Iterator

from meshnode.errors import CorruptStateError
from meshnode.model.hlc import U64_MAX, Hlc
from meshnode.model.schema_records import PAUSES_TABLE, Pause
from meshnode.store.log import event_log, schema_records
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import SiteNumbers


def of_site(tx: Tx, site: bytes) -> tuple[Pause, ...]:
    try:
        cut = schema_records.cut_by(tx, site, *PAUSES_TABLE)
    except CorruptStateError:  # `check` reports a damaged record, which must not stop events
        return ()
    return cut.pauses if cut and cut.pauses else ()


def containing(pauses: Iterable[Pause], hlc: Hlc) -> Pause | None:
    return next((each for each in pauses if each.after < hlc < each.before), None)


def with_lost_events(tx: Tx, sites: SiteNumbers, site: bytes) -> Iterator[tuple[Pause, Hlc]]:
    """Yield each of a site's pauses in which the log has events by that site, with the clock of the first."""
    site_no = sites.find(tx, site)
    if site_no is None:
        return
    for pause in of_site(tx, site):
        start = Hlc(pause.after.physical, min(pause.after.logical + 1, U64_MAX))
        first = event_log.clock_from(tx, site_no, start)
        if first is not None and pause.after < first < pause.before:
            yield pause, first
