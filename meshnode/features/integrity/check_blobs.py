"""Verify the content of every blob against its address (profile §24)."""

from __future__ import annotations

from meshnode.features.integrity.findings import Findings, note
from meshnode.model.formatting import pluralize
from meshnode.store.blobs import content
from meshnode.store.sqlite.database import Tx


def check_blobs(tx: Tx, findings: Findings) -> None:
    """Report damaged chunks. Content that has not been downloaded is not damage."""
    for stored in content.known(tx):
        if damaged := content.damaged_chunks(tx, stored):
            what = f"{pluralize(len(damaged), 'chunk')} of its content cannot be verified"
            findings.add_difference("", f"blob {stored.blob.hash.hex()[:16]}", what)
            note(findings.mendable.blobs, stored.blob)
