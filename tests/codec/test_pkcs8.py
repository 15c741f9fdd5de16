"""Passphrase-protected keys are standard PKCS#8, and damaged or foreign files are rejected."""

import base64
from contextlib import suppress
from itertools import product

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given, settings
from hypothesis import strategies as st

from meshnode.codec.pkcs8 import is_sealed, open_seed, seal_seed
from meshnode.errors import CodecError

SEED = bytes(range(32))
SALT, IV = b"s" * 16, b"i" * 16
SEALED = seal_seed(SEED, b"open", salt=SALT, iv=IV)


def test_openssl_decrypts_our_key_files() -> None:
    key = serialization.load_pem_private_key(SEALED, b"open")
    assert isinstance(key, Ed25519PrivateKey)
    assert key.private_bytes_raw() == SEED
    with pytest.raises(ValueError, match=r".*"):
        serialization.load_pem_private_key(SEALED, b"shut")


def test_scrypt_uses_16_mib_and_eight_passes() -> None:
    der = base64.b64decode(b"".join(SEALED.splitlines()[1:-2]))
    assert bytes.fromhex("02024000 020108 020108") in der  # scrypt's N, r and p


@pytest.mark.slow
def test_only_the_right_passphrase_decrypts() -> None:
    assert is_sealed(SEALED)
    assert open_seed(SEALED, b"open") == SEED
    assert open_seed(b"a line in front\n" + SEALED, b"open") == SEED
    assert open_seed(SEALED, b"shut") is None
    assert open_seed(SEALED, b"open ") is None


@pytest.mark.slow
def test_output_hides_the_seed_and_depends_on_salt_and_iv() -> None:
    others = {seal_seed(SEED, b"open", salt=salt, iv=iv) for salt in (SALT, b"t" * 16) for iv in (IV, b"j" * 16)}
    assert len(others) == 4
    assert not any(SEED[:8] in each for each in others)


def test_a_key_with_other_kdf_parameters_is_rejected() -> None:
    """A crafted key file must not make the node allocate gigabytes."""
    theirs = Ed25519PrivateKey.from_private_bytes(SEED).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.BestAvailableEncryption(b"open")
    )
    assert is_sealed(theirs)
    with pytest.raises(CodecError, match="format"):
        open_seed(theirs, b"open")


@pytest.mark.slow
@settings(max_examples=15, deadline=None)  # slow on purpose
@given(st.integers(0, len(SEALED) - 1), st.binary(max_size=3))
def test_a_damaged_file_never_yields_a_different_key(at: int, instead: bytes) -> None:
    try:
        found = open_seed(SEALED[:at] + instead + SEALED[at + len(instead) :], b"open")
    except CodecError:
        return
    assert found in (None, SEED)


@pytest.mark.usefixtures("cheap_passphrases")
def test_a_flipped_bit_never_yields_a_different_key() -> None:
    sealed = seal_seed(SEED, b"open", salt=SALT, iv=IV)
    for at, bit in product(range(len(sealed)), range(8)):
        damaged = bytearray(sealed)
        damaged[at] ^= 1 << bit
        with suppress(CodecError):
            assert open_seed(bytes(damaged), b"open") == SEED


def test_a_file_without_a_checksum_or_with_other_line_endings_opens() -> None:
    assert open_seed(SEALED.partition(b"Checksum")[0], b"open") == SEED
    assert open_seed(SEALED.replace(b"\n", b"\r\n"), b"open") == SEED


@pytest.mark.parametrize("lengths", [(31, 16, 16), (32, 15, 16), (32, 16, 17)])
def test_wrong_seed_salt_or_iv_lengths_are_rejected(lengths: tuple[int, int, int]) -> None:
    seed, salt, iv = map(bytes, lengths)
    with pytest.raises(CodecError, match="16"):
        seal_seed(seed, b"open", salt=salt, iv=iv)
