"""Verification, merging and limits of cached announcements (protocol §11, §12)."""

import hashlib
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from support.announcer import MESH_ID, boot_of, service_of, site_key

from meshnode.errors import BadSignatureError, MalformedError, UnknownSignerError
from meshnode.limits import ADDRESSES_PER_SITE, ANNOUNCEMENTS_PER_SITE, REFUSED_ANNOUNCEMENTS, SEEN_SITES
from meshnode.net.mdns.announcement import (
    Announcement,
    AnnouncementStatus,
    Attested,
    SeenAnnouncement,
    attestation_opener,
    parse_txt_untrusted,
)
from meshnode.net.mdns.announcement_cache import AnnouncementCache, DiscoveredSite, IgnoredAnnouncement, SiteLost

TAG = bytes(8)
OWN = b"o" * 16


def site(number: int) -> bytes:
    return hashlib.sha256(b"%d" % number).digest()[:16]


@dataclass
class Keyring:
    """Opens attestations of the form `site ‖ port ‖ issued ‖ boot`; only known sites' verify."""

    known: set[bytes] = field(default_factory=set)

    def open(self, data: bytes) -> Attested:
        if data == b"forged":
            raise BadSignatureError("the signature does not verify")
        attested = Attested(
            data[:16], int.from_bytes(data[16:18], "big"), data[26:34], int.from_bytes(data[18:26], "big")
        )
        if attested.signer not in self.known:
            raise UnknownSignerError("not in the keyring")
        return attested


def announce(number: int, *, instance: str = "", port: int = 4747, issued: int = 1, **changes: object) -> Announcement:
    attestation = site(number) + port.to_bytes(2, "big") + issued.to_bytes(8, "big") + issued.to_bytes(8, "little")
    fields: dict[str, object] = {
        "instance": instance or f"i{number}",
        "site": site(number),
        "tag": TAG,
        "port": port,
        "addresses": (f"10.0.{number >> 8}.{number & 255}",),
        "attestation": attestation,
    }
    return Announcement(**{**fields, **changes})  # type: ignore[arg-type]


def book_of(*members: int) -> tuple[AnnouncementCache, Keyring]:
    keyring = Keyring({site(number) for number in members})
    return AnnouncementCache(OWN, keyring.open), keyring


def only(
    news: list[DiscoveredSite | SiteLost | IgnoredAnnouncement],
) -> DiscoveredSite | SiteLost | IgnoredAnnouncement:
    assert len(news) == 1
    return news[0]


def test_a_member_is_verified_and_reported_once() -> None:
    book, _ = book_of(1)
    sighting = only(book.add(announce(1)))
    assert isinstance(sighting, DiscoveredSite)
    assert sighting.verified
    assert sighting.boot
    assert book.add(announce(1)) == []
    assert book.sightings() == [sighting]


def test_an_unknown_site_is_verified_after_a_keyring_change() -> None:
    book, keyring = book_of()
    seen = only(book.add(announce(1)))
    assert isinstance(seen, DiscoveredSite)
    assert not seen.verified
    assert book.recheck() == []
    keyring.known.add(site(1))
    member = only(book.recheck())
    assert isinstance(member, DiscoveredSite)
    assert member.verified


def test_own_announcement_is_not_reported_as_a_peer() -> None:
    book, _ = book_of()
    assert book.add(announce(1, site=OWN)) == []


@pytest.mark.parametrize(
    "lie", [{"attestation": b"forged"}, {"port": 4748, "attestation": announce(1).attestation}, {"site": site(2)}]
)
def test_an_invalid_attestation_is_ignored(lie: dict[str, Any]) -> None:
    book, _ = book_of(1, 2)
    assert isinstance(only(book.add(announce(1, **lie))), IgnoredAnnouncement)
    assert book.sightings() == []


def test_a_forged_replacement_takes_the_instance_down() -> None:
    book, _ = book_of(1)
    book.add(announce(1))
    ignored, gone = book.add(announce(1, attestation=b"forged"))
    assert isinstance(ignored, IgnoredAnnouncement)
    assert gone == SiteLost(site(1))


@given(st.permutations([1, 2, 3]))
def test_the_newest_boot_counts_in_any_order(order: list[int]) -> None:
    book, _ = book_of(1)
    for issued in order:
        book.add(announce(1, instance=f"i{issued}", issued=issued, port=4000 + issued))
    assert [sighting.port for sighting in book.sightings()] == [4003]
    moved = only(book.remove("i3"))
    assert isinstance(moved, DiscoveredSite)
    assert moved.port == 4002


def test_an_instance_that_comes_back_counts_even_if_its_clock_stepped_back() -> None:
    book, _ = book_of(1)
    book.add(announce(1, issued=9, port=4000))
    again = only(book.add(announce(1, issued=3, port=4001)))
    assert isinstance(again, DiscoveredSite)
    assert again.port == 4001


def test_copies_of_an_attestation_cannot_hide_the_true_addresses() -> None:
    book, _ = book_of(1)
    book.add(announce(1, instance="true", addresses=("10.0.0.1", "10.0.0.2")))
    for copy in range(20):
        spoofed = tuple(f"10.9.{copy}.{last}" for last in range(ADDRESSES_PER_SITE))
        book.add(announce(1, instance=f"copy{copy}", addresses=spoofed))
    (sighting,) = book.sightings()
    assert {"10.0.0.1", "10.0.0.2"} <= set(sighting.addresses)
    assert len(sighting.addresses) == ADDRESSES_PER_SITE
    assert len(book.instances()) == ANNOUNCEMENTS_PER_SITE


@pytest.mark.parametrize("unproven", [False, True])
def test_replayed_announcements_cannot_hide_a_new_boot(unproven: bool) -> None:
    book, _ = book_of(1)
    for number in range(ANNOUNCEMENTS_PER_SITE):
        stranger = announce(2, instance=f"copy {number}").attestation
        book.add(announce(1, instance=f"copy {number}", **({"attestation": stranger} if unproven else {})))
    assert book.add(announce(1, instance="one more", **({"attestation": stranger} if unproven else {}))) == []
    sighting = only(book.add(announce(1, instance="true", issued=2, addresses=("10.0.0.2",))))
    assert isinstance(sighting, DiscoveredSite)
    assert (sighting.verified, sighting.addresses) == (True, ("10.0.0.2",))


@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 6), st.integers(1, 3), st.sampled_from(["", "forged"]))))
def test_would_keep_needs_no_addresses(steps: list[tuple[int, int, int, str]]) -> None:
    book, keyring = book_of(1, 2)
    keyring.known.add(OWN)
    for number, instance, issued, forged in steps:
        change = {"attestation": forged.encode()} if forged else {}
        announcement = announce(number, instance=f"i{instance}", issued=issued, **change)
        if number == 4:
            announcement = replace(announcement, site=OWN)
        expected, was_there = book.would_keep(announcement), book.contains(announcement.instance)
        book.add(announcement)
        if not was_there:
            assert book.contains(announcement.instance) == expected


def test_a_proven_instance_beats_unproven_ones_of_its_site() -> None:
    book, keyring = book_of()
    keyring.known.add(site(1))
    other = announce(2, site=site(1), instance="odd")  # signed by a non-member, claims site 1
    keyring.known.discard(site(2))
    book.add(other)
    proven = book.add(announce(1))
    assert isinstance(only(proven), DiscoveredSite)
    assert book.sightings()[0].verified


def test_a_site_is_lost_with_its_last_instance() -> None:
    book, _ = book_of(1)
    book.add(announce(1, instance="a"))
    book.add(announce(1, instance="b", issued=2))
    assert isinstance(only(book.remove("b")), DiscoveredSite)
    assert book.remove("a") == [SiteLost(site(1))]
    assert book.remove("a") == []


def test_non_members_are_bounded_and_members_always_fit() -> None:
    members = range(10_000, 10_010)
    book, _ = book_of(*members)
    for number in range(SEEN_SITES + 50):
        book.add(announce(number))
    assert len(book.sightings()) == SEEN_SITES
    for number in members:
        gone, sighting = sorted(book.add(announce(number)), key=lambda one: isinstance(one, DiscoveredSite))
        assert isinstance(gone, SiteLost)
        assert isinstance(sighting, DiscoveredSite)
    assert len(book.sightings()) == SEEN_SITES
    assert sum(sighting.verified for sighting in book.sightings()) == len(members)
    assert book.add(announce(1)) == [] or site(1) in {sighting.site for sighting in book.sightings()}


def test_an_instance_that_changes_its_site_leaves_the_old_one() -> None:
    book, _ = book_of(1, 2)
    book.add(announce(1, instance="x"))
    news = book.add(announce(2, instance="x"))
    assert SiteLost(site(1)) in news
    assert [sighting.site for sighting in book.sightings()] == [site(2)]


STANDINGS: dict[str, tuple[dict[str, Any], AnnouncementStatus]] = {
    "member": ({}, AnnouncementStatus.VERIFIED),
    "stranger": ({"number": 3}, AnnouncementStatus.UNKNOWN_SITE),
    "other mesh": ({"number": 3, "tag": b"other   "}, AnnouncementStatus.OTHER_MESH),
    "no attestation": ({"attestation": b""}, AnnouncementStatus.NO_ATTESTATION),
    "wrong port": ({"port": 4748, "attestation": announce(1).attestation}, AnnouncementStatus.WRONG_PORT),
    "forged": ({"attestation": b"forged"}, AnnouncementStatus.BAD_ATTESTATION),
    "by another": ({"site": site(2)}, AnnouncementStatus.BAD_ATTESTATION),
    "own": ({"site": OWN}, AnnouncementStatus.OWN),
}


@pytest.mark.parametrize("case", STANDINGS)
def test_each_announcement_is_listed_with_its_status_until_removed(case: str) -> None:
    changes, standing = STANDINGS[case]
    book = AnnouncementCache(OWN, Keyring({site(1), site(2)}).open, TAG)
    book.add(announce(**{"number": 1, "instance": "x", **changes}))
    (seen,) = book.seen()
    assert (seen.instance, seen.standing, bool(seen.reason)) == (
        "x",
        standing,
        standing is not AnnouncementStatus.VERIFIED,
    )
    assert seen.port == changes.get("port", 4747)
    book.add(announce(2, instance="x"))  # replaced by an announcement with the same name
    assert [each.standing for each in book.seen()] == [AnnouncementStatus.VERIFIED]
    book.remove("x")
    assert book.seen() == []


def test_a_malformed_update_is_listed_and_removes_the_instance() -> None:
    book, _ = book_of(1)
    book.add(announce(1, instance="x"))
    assert book.add_malformed("x", 0, ("10.0.0.1",), "no port") == [
        SiteLost(site(1)),
        IgnoredAnnouncement(None, "no port"),
    ]
    assert book.seen() == [SeenAnnouncement("x", AnnouncementStatus.MALFORMED, "no port", addresses=("10.0.0.1",))]
    book.remove("x")
    assert book.seen() == []


def test_a_keyring_change_can_reveal_a_forgery() -> None:
    book, keyring = book_of()
    book.add(announce(1, port=4748, attestation=announce(1).attestation))
    assert [each.standing for each in book.seen()] == [AnnouncementStatus.UNKNOWN_SITE]
    keyring.known.add(site(1))
    assert book.recheck() == [SiteLost(site(1))]
    assert [each.standing for each in book.seen()] == [AnnouncementStatus.WRONG_PORT]


def test_rejected_announcements_are_bounded_and_hide_no_member() -> None:
    book, _ = book_of(1)
    for number in range(2 * REFUSED_ANNOUNCEMENTS):
        book.add_malformed(f"lie {number}", 0, (), "rubbish")
    book.add(announce(1))
    shown = [each.standing for each in book.seen()]
    assert (len(shown), shown.count(AnnouncementStatus.VERIFIED)) == (REFUSED_ANNOUNCEMENTS + 1, 1)


GOOD = {b"v": b"1", b"tag": b"0" * 16, b"site": b"ab" * 16, b"att": b"x"}


def test_a_good_txt_record_is_read() -> None:
    announcement = parse_txt_untrusted("i", 4747, GOOD, ["10.0.0.1"])
    assert announcement.site == b"\xab" * 16
    assert announcement.tag == bytes(8)


@pytest.mark.parametrize(
    ("change", "port"),
    [
        ({b"v": b"2"}, 1), ({b"v": None}, 1), ({b"tag": b"0" * 15}, 1), ({b"tag": None}, 1), ({b"site": b"AB" * 16}, 1),
        ({b"site": b" b" * 16}, 1), ({b"site": "é".encode() * 16}, 1),
        ({b"att": bytes(20_000)}, 1), ({}, None), ({}, 0), ({}, 70_000),
    ],
)  # fmt: skip
def test_a_txt_record_of_another_shape_is_malformed(change: dict[bytes, bytes | None], port: int | None) -> None:
    with pytest.raises(MalformedError):
        parse_txt_untrusted("i", port, {**GOOD, **change}, [])


@pytest.mark.parametrize(
    ("near", "name", "read"),
    [
        (b"4748", b"Desk", (4748, "Desk")), (b"4748", None, (4748, "")), (b"4748", b"\xff", (4748, "\ufffd")),
        (None, b"Desk", (0, "")), (b"", b"Desk", (0, "")), (b"0", b"Desk", (0, "")), (b"65536", b"Desk", (0, "")),
        (b"-1", b"Desk", (0, "")), (b"000001", b"Desk", (0, "")), (b"4748", b"x" * 129, (0, "")),
    ],
)  # fmt: skip
def test_nearby_pairing_fields_are_parsed(near: bytes | None, name: bytes | None, read: tuple[int, str]) -> None:
    """Malformed pairing fields are ignored, and the announcement stays valid."""
    announcement = parse_txt_untrusted("i", 4747, {**GOOD, b"near": near, b"name": name}, ["10.0.0.1"])
    assert (announcement.nearby, announcement.name) == read


def test_nearby_pairing_changes_are_reported_but_unverified() -> None:
    book, _ = book_of()
    assert isinstance(only(book.add(announce(1))), DiscoveredSite)
    opened = only(book.add(announce(1, nearby=4748, name="desk")))
    assert isinstance(opened, DiscoveredSite)
    assert (opened.nearby, opened.name, opened.verified) == (4748, "desk", False)
    closed = only(book.add(announce(1)))
    assert isinstance(closed, DiscoveredSite)
    assert closed.nearby == 0


@given(
    st.dictionaries(
        st.sampled_from([b"v", b"tag", b"site", b"att", b"x", b"near", b"name"]), st.none() | st.binary(max_size=40)
    )
)
def test_txt_parsing_raises_only_malformed_error(properties: dict[bytes, bytes | None]) -> None:
    try:
        parse_txt_untrusted("i", 1, properties, [])
    except MalformedError:
        return
    assert properties[b"v"] == b"1"


def test_real_attestations_open_under_their_mesh_and_key_only() -> None:
    keys = {site_key(1).site: site_key(1).public_key}
    opener = attestation_opener(MESH_ID, keys.get)
    service = service_of({"who": 1})
    assert opener(service.attestation) == Attested(site_key(1).site, 4747, boot_of(1, 1), 1)
    with pytest.raises(BadSignatureError):
        opener(service_of({"who": 1, "other_mesh": True}).attestation)
    with pytest.raises(UnknownSignerError):
        opener(service_of({"who": 2}).attestation)
    for cut in range(len(service.attestation)):
        with pytest.raises(MalformedError):
            opener(service.attestation[:cut])


def test_a_new_member_that_still_announces_its_old_mesh_is_not_called_forged() -> None:
    cache = AnnouncementCache(OWN, Keyring({site(1)}).open, TAG)
    (sighting,) = cache.add(announce(1, tag=b"old mesh", attestation=b"forged"))
    assert (sighting.verified, cache.seen()[0].standing) == (False, "other-mesh")
