# The README's two commands on each platform. `.ci/run` has the checks that need root.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  readme:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: ubuntu-24.04, scripts: .venv/bin }
          - { os: macos-15, scripts: .venv/bin }
          - { os: windows-2025, scripts: .venv/Scripts }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    env:
      PIP_CONSTRAINT: ${{ github.workspace }}/.ci/constraints.txt
      SCRIPTS: ${{ matrix.scripts }}
    steps:
      - name: Keep the line endings of test data
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install, and run the demo
        run: python -m venv .venv && "$SCRIPTS/pip" install . && "$SCRIPTS/meshnode" demo
      - name: Run the quick tests
        run: python -m venv .venv && "$SCRIPTS/pip" install '.[test]' && "$SCRIPTS/pytest"
