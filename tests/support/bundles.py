"""Export and import bundles between `support.pair` nodes by calling the production steps in sequence."""

from contextlib import closing
from functools import partial
from pathlib import Path

from meshnode.api.views.bundles import IntakeView
from meshnode.home.database_file import open_input
from meshnode.home.output_file import OutputFile
from meshnode.offline.bundles import exporter, ingest
from meshnode.offline.bundles.bundle_file import BundleReader, BundleWriter
from meshnode.offline.bundles.envelope import decrypt_untrusted, encrypt_for
from meshnode.offline.bundles.importer import BundleImporter
from meshnode.wire.frames import Records, Watermarks
from support.pair import Node


def export(node: Node, to: Node | None, path: Path, *, batch: int = 2) -> exporter.BundleFrames:
    """Export a bundle for `to`, or for any member if `to` is None."""
    with closing(OutputFile(path, force=True)) as file:
        site = None if to is None else to.site
        plan = exporter.begin(node.context, site, name=f"node {node.number}", software="test")
        writer = BundleWriter(encrypt_for(file, plan.public_keys))
        writer.write(plan.header() + plan.opening())
        pages = exporter.BundleFrames(plan, node.time.wall_ms, batch)
        while not pages.done:
            with node.context.transaction() as tx:
                frame = pages.step(tx)
            writer.write(frame)
        writer.finish(exporter.finish(node.context, pages, writer.digest))
        return pages


def take(node: Node, path: Path) -> IntakeView:
    """Import a bundle."""
    with open_input(path) as file:
        context, reader = node.context, BundleReader(path, file)
        reader.unlock(context.key)
        head = reader.check(context.mesh_id)
        ingest.check_head_untrusted(head, context.site)
        intake = BundleImporter(context, reader, head)
        shown, asks, opened = intake.preamble()
        intake.epoch = opened.epoch
        intake.begun = ingest.begin_untrusted(context, head, shown, asks, opened)
        peer, gap = head.site, intake.begun.gap
        while (read := intake.read()) is not None:
            part, frame, checked = read
            while intake.schema_records and not isinstance(part, Records):
                records = intake.schema_records.pop(0)
                context.transact(partial(ingest.commit_schema_records, context, peer=peer, records=records))
            if frame is None:
                assert isinstance(part, Watermarks)
                ingest.apply_watermarks_untrusted(context, peer, part.entries, after_gap=gap)
            elif frame.no < intake.begun.next:
                intake.count_repeated(frame)
            else:
                settle = intake.total.settled
                outcome = ingest.commit_frame(context, peer, opened.epoch, frame, checked, settle=settle, after_gap=gap)
                intake.total.add(outcome)
        node.grew()
        node.ask()
        return intake.view(done=True)


def plaintext(node: Node, path: Path) -> bytes:
    """Decrypt a bundle."""
    with open_input(path) as file:
        return decrypt_untrusted(file, node.key).read(path.stat().st_size)


def carry(giver: Node, taker: Node, path: Path) -> tuple[exporter.BundleFrames, IntakeView]:
    """Export a bundle from `giver` and import it into `taker`."""
    return export(giver, taker, path), take(taker, path)
