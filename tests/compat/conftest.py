import json
import tarfile
from contextlib import suppress
from functools import cache

import pytest

from compat.builds import DATA, DEPENDENCIES, RELEASES, ROOT, checkout, has_commit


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
def build_of(tmp_path_factory, worker_id):
    """Return the build of an earlier commit, or skip the test where the git history is missing."""
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if worker_id != "master" else base  # the workers share a build, to compile it only once

    @cache
    def build_of(commit):
        if not has_commit(commit):
            pytest.skip(f"needs commit {commit} in the git history")
        if not DEPENDENCIES.exists():
            pytest.skip("needs the dependencies of earlier releases: run .ci/install-released")
        build = shared / commit
        if not build.exists():
            own = checkout(commit, tmp_path_factory.mktemp("build"))
            with suppress(OSError):  # another worker was first
                own.rename(build)
        return build

    return build_of


@pytest.fixture(params=RELEASES)
def release(request):
    """Return the commit of each release in turn."""
    return request.param


@pytest.fixture(params=["release-first", "current-first"])
def builds(request, release, build_of):
    """Return a release's build and the current one, in both orders."""
    old = build_of(release)
    return (old, ROOT) if request.param == "release-first" else (ROOT, old)
