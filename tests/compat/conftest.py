import json
import tarfile

import pytest

from compat.builds import DATA, LAST_RELEASE, LAST_RELEASE_PACKAGES, NEEDS_INSTALL, checkout_last_release, has_commit


@pytest.fixture
def unpack(tmp_path):
    """Unpack an archive of `data/` into `tmp_path`, and return what its writer reported."""

    def unpack(name):
        with tarfile.open(DATA / f"{name}.tar.xz") as tar:
            tar.extraction_filter = lambda member, _path: member  # keep the permissions, which the node checks
            tar.extractall(tmp_path)
        return json.loads((tmp_path / "expected.json").read_text())

    return unpack


@pytest.fixture(scope="session")
def last_release(tmp_path_factory):
    """Return the build of the last release, or skip the test where the git history or its aioquic is missing."""
    if not has_commit(LAST_RELEASE):
        pytest.skip(f"needs commit {LAST_RELEASE} in the git history")
    if not LAST_RELEASE_PACKAGES.exists():
        pytest.skip(NEEDS_INSTALL)
    return checkout_last_release(tmp_path_factory.mktemp("build"))
