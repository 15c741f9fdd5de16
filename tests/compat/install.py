"""Install the aioquic that the last release requires, for the tests that run that release.

Run `python -m compat.install` in `tests`. The packages go into a cache, and the environment keeps its own.
"""

import subprocess
import sys
import tomllib

from compat.builds import LAST_RELEASE, LAST_RELEASE_PACKAGES, ROOT


def main():
    pyproject = subprocess.check_output(["git", "show", f"{LAST_RELEASE}:pyproject.toml"], cwd=ROOT, encoding="utf-8")
    dependencies = tomllib.loads(pyproject)["project"]["dependencies"]
    (aioquic,) = (each for each in dependencies if each.startswith("aioquic"))
    options = ["--quiet", "--no-warn-conflicts", "--upgrade", "--target", LAST_RELEASE_PACKAGES]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, aioquic], check=True)


if __name__ == "__main__":
    main()
