"""Runs the vector files that need no engine: encodings, clocks, signatures, records, frames and membership."""

import random
from typing import Any

from meshnode.cli.conform.report import (
    CaseFailedError,
    VectorReport,
    decode_hlc,
    decode_value,
    expect,
    expect_raises,
    same_value,
)
from meshnode.codec import cbor, ed25519, framing
from meshnode.codec.digest import blake3_256
from meshnode.errors import CodecError, EnvelopeError
from meshnode.mesh.pairing import proofs
from meshnode.mesh.pairing.invite_format import parse_invite_untrusted
from meshnode.model import hlc
from meshnode.model.membership import evaluate_membership
from meshnode.model.record import BINDING, Record, Vouch, open_binding_untrusted, open_record_untrusted
from meshnode.model.site import SiteKey, mesh_tag, parse_site, short_text, site_id_of, site_text
from meshnode.wire import frames
from meshnode.wire.frame_decoder import decode_control_untrusted, decode_events_untrusted, decode_pairing_untrusted

_EVENT_STREAM = frozenset({"open", "batch", "records", "answered"})
_ORDERS = 3  # random orders per membership scenario


def run_cbor(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check exact encodings, round trips, and that invalid input raises CodecError."""
    for case in vectors["encode"]:
        with report.case(f"encode {case['hex'][:40]}"):
            value, data = decode_value(case["value"]), bytes.fromhex(case["hex"])
            expect("the encoding", cbor.encode(value), data)
            decoded = cbor.decode_untrusted(data)
            if not same_value(decoded, value):
                raise CaseFailedError(f"decoding gives {decoded!r}")
    for case in vectors["reject"]:
        with report.case(f"reject {case['why']}"):
            bad = _input_bytes(case)
            expect_raises("the encoding", CodecError, lambda bad=bad: cbor.decode_untrusted(bad))  # type: ignore[misc]
    for case in vectors["unencodable"]:
        with report.case(f"unencodable {case['why']}"):
            value = decode_value(case["value"])
            expect_raises("the value", CodecError, lambda value=value: cbor.encode(value))  # type: ignore[misc]


def _input_bytes(case: dict[str, Any]) -> bytes:
    """Return a case's input. A long one is given as a repeated unit and a tail, instead of in full."""
    if case["hex"] is not None:
        return bytes.fromhex(case["hex"])
    unit, count, tail = case["repeat"]
    return bytes.fromhex(unit) * int(count) + bytes.fromhex(tail)


def run_identity(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check site ids, their text forms and the mesh tag."""
    with report.case("mesh tag"):
        expect("the mesh tag", mesh_tag(bytes.fromhex(vectors["mesh_id"])).hex(), vectors["mesh_tag"])
    for site in vectors["sites"]:
        with report.case(f"site {site['short']}"):
            key = SiteKey.from_seed(bytes.fromhex(site["seed"]))
            expect("the public key", key.public_key.hex(), site["public_key"])
            expect("the site id", site_id_of(key.public_key).hex(), site["site_id"])
            expect("the site key's site", site_text(key.site), site["site_id"])
            expect("the short form", short_text(key.site), site["short"])
            expect("the text form read back", parse_site(site["site_id"]), key.site)


def run_hlc(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check tick, observe, the total order and the skew bound."""
    for number, case in enumerate(vectors["cases"]):
        with report.case(f"{case['op']} {number}"):
            last, now = decode_hlc(case["last"]), case["now"]
            found = hlc.tick(last, now) if case["op"] == "tick" else hlc.observe(last, decode_hlc(case["remote"]), now)
            expect("the result", list(found), case["result"])
    clocks = []
    for case in vectors["order"]:
        with report.case(f"clock {case['clock']}"):
            at = hlc.Hlc(case["physical"], case["logical"])
            clock = hlc.clock_bytes(at, bytes.fromhex(case["site"]))
            clocks.append(clock)
            expect("the clock", clock.hex(), case["clock"])
    with report.case("order of clocks"):
        expect("the order", clocks, sorted(clocks))
    for case in vectors["skew"]:
        with report.case(f"skew of {case['physical']}"):
            expect("accepted", not hlc.beyond_skew(case["physical"], case["now"]), case["accepted"])


def run_signatures(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check that signature verification matches libsodium."""
    for case in vectors["cases"]:
        with report.case(case["name"]):
            key, message, signature = (bytes.fromhex(case[part]) for part in ("public_key", "message", "signature"))
            expect("valid", ed25519.verify(key, message, signature), case["valid"])


def run_records(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check each record's signature, payload and id, using the public keys found in the file."""
    mesh_id = bytes.fromhex(vectors["mesh_id"])
    keys = dict(_public_keys_in(vectors["records"]))
    for number, case in enumerate(vectors["records"]):
        with report.case(f"{case['content_type']} {number}"):
            data = bytes.fromhex(case["hex"])
            record = open_record_untrusted(data, mesh_id=mesh_id, key_of=keys.get, content_type=case["content_type"])
            expect("the record id", record.record_id.hex(), case["record_id"])
            expect("the signer", record.signer.hex(), case["signer"])
            for name, wanted in decode_value(case["payload"]).items():
                expect(name, _tuples_to_lists(getattr(record.body, name)), wanted)
            # A binding carries its signer's key, so it must also verify without `keys`.
            if case["content_type"] == BINDING:
                expect("the bound site", open_binding_untrusted(data, mesh_id)[1].hex(), case["signer"])


def _public_keys_in(records: list[dict[str, Any]]) -> list[tuple[bytes, bytes]]:
    """Return (site id, public key) for each record that carries a key."""
    payloads = [decode_value(record["payload"]) for record in records]
    keys = [payload["public_key"] for payload in payloads if "public_key" in payload]
    return [(site_id_of(key), key) for key in keys]


def _tuples_to_lists(value: Any) -> Any:
    return [_tuples_to_lists(item) for item in value] if isinstance(value, tuple | list) else value


def run_frames(vectors: dict[str, Any], report: VectorReport) -> None:
    for case in vectors["frames"]:
        with report.case(case["name"]):
            data, wire = bytes.fromhex(case["cbor"]), bytes.fromhex(case["wire"])
            _check_frame(decode_value(case["frame"]), data)
            expect("the digest", frames.digest(data).hex(), case["digest"])
            expect("the wire form", framing.frame(data), wire)
            expect("the frames on the wire", framing.FrameReader().feed(wire), [data])


def _check_frame(value: dict[str, Any], data: bytes) -> None:
    """Check that `value` encodes to `data`, and survives a round trip through the parser for its type, `t`."""
    expect("the encoding", cbor.encode(value), data)
    if value["t"].startswith("pair"):
        frame: frames.Frame = decode_pairing_untrusted(data)
    elif value["t"] in _EVENT_STREAM:
        frame = decode_events_untrusted(data)
    else:
        frame = decode_control_untrusted(data)
    expect("the frame's kind", frames.tag_of(frame), value["t"])
    expect("the frame encoded again", frames.encode_frame(frame), data)


def run_pairing(vectors: dict[str, Any], report: VectorReport) -> None:
    part = {name: bytes.fromhex(text) for name, text in vectors.items() if name not in ("about", "frames", "invite")}
    inviter, joiner = SiteKey.from_seed(part["inviter"]), SiteKey.from_seed(part["joiner"])
    parties = proofs.PairingParties(
        part["mesh_id"], inviter.site, part["inviter_spki"], joiner.public_key, part["joiner_spki"]
    )
    transcript = part["transcript"]
    with report.case("transcript"):
        expect("the transcript", proofs.transcript(parties, part["nonce_i"], part["nonce_j"]), transcript)
    with report.case("joiner's proof"):
        expect("the joiner's mac", proofs.joiner_mac(part["secret"], transcript), part["mac_joiner"])
        expect("the joiner's signature", proofs.joiner_signature(joiner, transcript), part["sig"])
        proof = proofs.Proof(parties, transcript, joiner.public_key, part["mac_joiner"], part["sig"])
        expect("the proof holds", proof.holds(part["secret"]), wanted=True)
    with report.case("inviter's proof"):
        expect("the inviter's mac", proofs.inviter_mac(part["secret"], transcript), part["mac_inviter"])
    with report.case("invite"):
        invite = parse_invite_untrusted(vectors["invite"])
        expect("the invite's text", invite.text(), vectors["invite"])
        expect("the invite id", invite.invite_id, part["invite_id"])
        expect("the mesh", invite.mesh_id, part["mesh_id"])
        expect("the inviter", invite.site, inviter.site)
        expect("the founder", invite.founder, part["founder_public_key"])
        expect("the secret's digest", blake3_256(invite.secret), blake3_256(part["secret"]))
    for case in vectors["frames"]:
        with report.case(case["name"]):
            _check_frame(decode_value(case["frame"]), bytes.fromhex(case["cbor"]))


def run_membership(vectors: dict[str, Any], report: VectorReport) -> None:
    """Check that the effective records and verdicts do not depend on arrival order."""
    mesh_id, founder_key = bytes.fromhex(vectors["mesh_id"]), bytes.fromhex(vectors["founder_public_key"])
    with report.case("founder"):
        expect("the founder's site", site_id_of(founder_key).hex(), vectors["founder"])
    for scenario in vectors["scenarios"]:
        with report.case(scenario["name"]):
            records = _verified_records([bytes.fromhex(text) for text in scenario["records"]], mesh_id, founder_key)
            shuffle = random.Random(scenario["name"]).shuffle  # noqa: S311  # an order, not a secret
            for _ in range(_ORDERS):
                shuffle(records)
                membership = evaluate_membership(records, founder_key)
                counted = sorted(record_id.hex() for record_id in membership.counted)
                expect("the set of effective records", counted, sorted(scenario["counted"]))
                for probe in scenario["probes"]:
                    site, at = bytes.fromhex(probe["site"]), decode_hlc(probe["hlc"])
                    verdict = membership.judge(site, at) or "acceptable"
                    expect(f"the verdict on {probe['site'][:8]} at {tuple(at)}", verdict, probe["verdict"])


def _verified_records(records: list[bytes], mesh_id: bytes, founder_key: bytes) -> list[Record]:
    """Return the records whose signer's key appears in a vouch, as a store would verify them (protocol §9)."""
    keys = {site_id_of(founder_key): founder_key}
    opened: dict[bytes, Record] = {}
    while True:
        before = len(opened)
        for data in records:
            try:
                record = open_record_untrusted(data, mesh_id=mesh_id, key_of=keys.get)
            except EnvelopeError:
                continue  # a later record may vouch for its signer
            opened[record.record_id] = record
            if isinstance(record.body, Vouch) and site_id_of(record.body.public_key) == record.body.site:
                keys[record.body.site] = record.body.public_key
        if len(opened) == before:
            return list(opened.values())
