"""A device name may have emoji sequences, but no control characters."""

import pytest
from support.separate import invite, separate

from meshnode import UsageError
from meshnode.home.config import setting_error
from meshnode.home.config_file import load_config
from meshnode.runtime.bootstrap import check_name

TECHNOLOGIST = "\U0001f469\U0001f3fd\u200d\U0001f4bb"
WALES = "\U0001f3f4\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f"


@pytest.mark.parametrize("name", [TECHNOLOGIST, WALES, "\u2764\ufe0f\u200d\U0001f525", "\U0001fae9", "لپ\u200cتاپ"])
def test_sequences_are_accepted(name):
    check_name(name)
    assert setting_error("name", name) is None


@pytest.mark.parametrize("name", ["\u200d\u200d", "de\u200dsk", "desk\U000e0067", f"{WALES}\n", f"{WALES}\u202e"])
def test_other_invisible_characters_are_refused(name):
    with pytest.raises(UsageError, match="control characters"):
        check_name(name)
    assert "unprintable" in setting_error("name", name)


async def test_the_names_survive_pairing(tmp_path):
    async with separate(tmp_path / WALES) as a, separate(tmp_path / TECHNOLOGIST, invite=await invite(a)) as b:
        await b.wait_synced()
        assert [(await node.status()).peers[0].name for node in (a, b)] == [TECHNOLOGIST, WALES]
    assert load_config(b.home.config_path).name == TECHNOLOGIST
