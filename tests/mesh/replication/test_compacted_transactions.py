"""An adopted file does not wait for the part of a transaction that was compacted, after a device lost its store."""

import pytest
from support.adopted_homes import add_peer, adopted_home, labels, sign, sync
from support.damage import execute
from support.verbs import call, done

from meshnode.home.directory import Home

pytestmark = pytest.mark.slow


def rebuild(home):
    Home(home).database_path.unlink()
    assert "rebuilt" in call(home, "check", "--repair").err


@pytest.fixture
def compacted(tmp_path):
    """Return two homes and their files. Both have dropped one event of the first one's last transaction."""
    home, app = adopted_home(tmp_path)
    peer, theirs = add_peer(home)
    execute(app, "INSERT INTO items (label) VALUES ('second')")
    sign(home)
    execute(app, "BEGIN; UPDATE items SET label = label || '!'; COMMIT")
    sync(home, peer)
    execute(theirs, "UPDATE items SET label = 'replaced' WHERE label = 'second!'")
    sync(home, peer)
    for each in (home, peer):
        done(each, "compact")
    return home, app, peer, theirs


def test_own_transactions_return_after_a_rebuild(compacted):
    home, app, peer, theirs = compacted
    rebuild(home)
    sync(home, peer)
    assert labels(app) == labels(theirs) == ["first!", "replaced"]


def test_a_rebuilt_author_tells_a_peer_that_its_transactions_have_ended(compacted):
    home, app, peer, theirs = compacted
    for each in (home, peer):
        rebuild(each)
        sync(home, peer)
    assert labels(app) == labels(theirs) == ["first!", "replaced"]
