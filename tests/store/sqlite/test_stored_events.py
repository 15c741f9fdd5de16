"""The stored form of an event gives back its exact bytes, whatever they are."""

import random
import sqlite3
from contextlib import closing

from support.records import MESH_ID, site_key

from meshnode.model.event import author_event
from meshnode.model.hlc import Hlc
from meshnode.store.sqlite.stored_events import (
    SIZE_SQL,
    id_prefix,
    pack,
    pack_delta,
    packed_key,
    source_of,
    unpack,
    verified,
)

# Texts whose CBOR encoding contains the strings that `pack` cuts out.
TRAPS = (
    "row_key",
    "grow_key",
    "gpayload",
    "ioperationfupsertjtable_name",
    "ioperationfdeletejtable_name",
    "khlc_logical",
    "ltable_schemadmainohlc_physical_ms\x1b\x00\x00",
)


def event(key, columns, table="notes", schema="main", hlc=(1_800_000_000_000, 0)):
    return author_event(site_key(1), MESH_ID, schema=schema, table=table, row_key=key, columns=columns, hlc=Hlc(*hlc))


def random_event(chooser):
    def name():
        return chooser.choice((*TRAPS, "n" * 128, "a", "b", "id", "title", "é"))

    def value():
        return chooser.choice((name(), chooser.randbytes(chooser.choice((0, 9, 240, 3800))), chooser.getrandbits(40)))

    columns = {name(): chooser.choice((value(), None, 0.5, True)) for _ in range(chooser.randrange(4))}
    physical = chooser.choice((0, 2**64 - 1, *[1_800_000_000_000] * 8))
    return event(
        {name(): value()},
        chooser.choice((None, columns, columns)),
        name(),
        chooser.choice((name(), *["main"] * 8)),
        (physical, chooser.choice((0, 24, 2**64 - 1))),
    )


def mutated(chooser, data):
    start = chooser.choice((0, chooser.randrange(len(data))))
    end = chooser.choice((start, start + 1, chooser.randint(start, len(data)), len(data)))
    inserted = chooser.choice((b"", b"\0", b"\1", b"\2", b"\3", chooser.randbytes(3), chooser.choice(TRAPS).encode()))
    return data[:start] + inserted + data[end:]


def test_events_keep_their_bytes_size_and_key():
    chooser, packed = random.Random(11), 0
    with closing(sqlite3.connect(":memory:")) as db:
        for _ in range(1500):
            each = random_event(chooser)
            stored = pack(each.data)
            packed += len(stored) < len(each.data)
            assert verified(db, stored, id_prefix(each.event_id)) == each.data
            assert db.execute(f"SELECT {SIZE_SQL} FROM (SELECT ? AS event)", (stored,)).fetchone() == (len(each.data),)
            assert each.key_bytes in stored  # `forget` searches for it
            assert packed_key(stored) in (None, each.key_bytes)
    assert 300 < packed < 1200


def test_any_bytes_round_trip_and_damage_is_detected():
    chooser, db = random.Random(12), sqlite3.connect(":memory:")
    db.execute("CREATE TABLE meshnode_log (position, event)")
    for _ in range(300):
        each = random_event(chooser)
        stored = pack(each.data)
        for _ in range(20):
            data, damaged = mutated(chooser, each.data), mutated(chooser, stored)
            assert unpack(pack(data)) == data
            assert verified(db, damaged, id_prefix(each.event_id)) in (None, each.data)
    assert [verified(db, value, 0) for value in (None, 7, "text", b"", b"\1", b"\2\xff\xff\xff\xff")] == [None] * 6
    db.close()


def test_a_damaged_delta_or_source_is_detected():
    chooser = random.Random(13)
    source, each = (event({"id": 1}, {"a": "some text " * 300 + end}) for end in ("", "more"))
    delta = pack_delta(each.data, each.key_bytes, 7, source.data)
    assert (unpack(delta, source.data), source_of(delta)) == (each.data, 7)
    assert delta.startswith(bytes.fromhex("03 0000000000000007 00000005") + each.key_bytes + b"\x28\xb5\x2f\xfd")
    for _ in range(500):
        assert unpack(delta, mutated(chooser, source.data)) in (b"", each.data)
        damaged = b"\3" + mutated(chooser, delta[1:])
        assert unpack(damaged, source.data) in (b"", each.data)


def test_the_stored_layout_does_not_change():
    upsert, delete = event({"id": 1}, {"a": 2}).data, event({"id": 1}, None).data
    site, middle, clock = site_key(1).site, b"\xa1bid\x01enotes\x00", b"\x01\xa3\x18\x5c\x50\x00"
    for data, stored in (
        (upsert, b"\x01\x13\x05\x06\x01" + site + b"\xa0\x58\x74" + middle + b"\xa1aa\x02" + clock + upsert[-66:]),
        (delete, b"\x02\x13\x05\x06\x01" + site + b"\xa0\x58\x71" + middle + b"\xf6" + clock + delete[-66:]),
    ):
        assert pack(data) == stored
        assert unpack(stored) == unpack(data) == data
