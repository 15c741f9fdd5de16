# The environment and system packages that `.ci/run` and `.ci/full` share.
source .ci/steps.sh

# Compile each module once, on its first import. Most installed modules are never imported.
unset PYTHONDONTWRITEBYTECODE
export PIP_COMPILE=0

# Everything that the tests need is installed, so the no_skips plugin makes a skipped test fail.
# A test that hangs fails after ten minutes.
watchdog="-o faulthandler_timeout=600 -o faulthandler_exit_on_timeout=true"
export PYTHONHASHSEED=0 PYTHONPATH="$PWD/.ci" PYTEST_ADDOPTS="-p no_skips --durations 25 $watchdog ${PYTEST_ADDOPTS:-}"

# As root, Chromium raises its own priority and starves the tests that run beside it.
normal_priority=()
[ "$(id -u)" -ne 0 ] || normal_priority=(setpriv --bounding-set -sys_nice --inh-caps -sys_nice)

run bash .ci/install-packages

# The Hyperswarm tests use the real package, on a private DHT in network namespaces.
run npm install --silent --ignore-scripts --no-audit --no-fund --prefix "$scratch/npm" hyperswarm@4
export NODE_PATH=$scratch/npm/node_modules
