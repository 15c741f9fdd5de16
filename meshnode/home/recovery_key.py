"""The recovery key as words, five letters per two bytes plus a checksum, and reading it from a file (protocol §9).

The words are meaningless. They alternate consonants and vowels to be pronounceable in most languages.
"""

from pathlib import Path

from meshnode.codec.digest import blake3_256
from meshnode.errors import IdentityError
from meshnode.home.key_file import read_key, read_plain_text
from meshnode.home.passphrase import Passphrase
from meshnode.model.site import SiteKey
from meshnode.util.file_guard import is_open_database

_CONSONANTS = "bdfghjklmnprstvz"
_VOWELS = "aiou"
_CHECK_BYTES = 2
_SEED_BYTES = 32
_WORDS = (_SEED_BYTES + _CHECK_BYTES) // 2


def encode_mnemonic(seed: bytes) -> list[str]:
    """Encode a seed as words. The last word is a checksum."""
    data = seed + blake3_256(seed)[:_CHECK_BYTES]
    return [_word(int.from_bytes(data[at : at + 2], "big")) for at in range(0, len(data), 2)]


def decode_mnemonic(text: str) -> bytes:
    """Decode typed words into a seed. Raises IdentityError if a word or the checksum is invalid."""
    words = text.lower().replace("-", " ").split()
    if len(words) != _WORDS:
        raise IdentityError(f"expected {_WORDS} words, got {len(words)}")
    data = b"".join(_number(word, at).to_bytes(2, "big") for at, word in enumerate(words, 1))
    seed, check = data[:_SEED_BYTES], data[_SEED_BYTES:]
    if blake3_256(seed)[:_CHECK_BYTES] != check:
        raise IdentityError("the checksum does not match: a word is mistyped or out of order")
    return seed


def _word(number: int) -> str:
    """Encode 16 bits as a word: four bits per consonant and two per vowel."""
    return (
        _CONSONANTS[number >> 12]
        + _VOWELS[number >> 10 & 3]
        + _CONSONANTS[number >> 6 & 15]
        + _VOWELS[number >> 4 & 3]
        + _CONSONANTS[number & 15]
    )


def _number(word: str, at: int) -> int:
    """Decode a word into its 16 bits. `at` is its position, for error messages."""
    alphabets = (_CONSONANTS, _VOWELS, _CONSONANTS, _VOWELS, _CONSONANTS)
    if len(word) != len(alphabets):
        raise IdentityError(f"word {at} does not have {len(alphabets)} letters")
    number = 0
    for letter, alphabet in zip(word, alphabets, strict=True):
        place = alphabet.find(letter)
        if place < 0:
            raise IdentityError(f"word {at} contains an invalid letter")
        number = number * len(alphabet) + place
    return number


def read_recovery(path: Path, passphrase: Passphrase) -> SiteKey:
    """Read the recovery key. Raises IdentityError, which never includes the key or its words."""
    if is_open_database(path):  # reading it would drop SQLite's locks
        raise IdentityError(f"{path} is part of the node's open database, not a recovery key")
    text = read_plain_text(path)
    if text is None:  # not plain text, so it can only be a key file
        return read_key(path, passphrase)
    try:
        return SiteKey.from_seed(decode_mnemonic(text))
    except IdentityError as error:
        raise IdentityError(f"{path} holds neither a recovery key nor its words: {error}") from error
