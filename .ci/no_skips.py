"""A pytest plugin for the CI scripts that reports skipped and xfailed tests as failures."""

from collections.abc import Generator

import pytest

Report = pytest.TestReport | pytest.CollectReport


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    """Fail a test that was skipped, including during its setup."""
    return _fail_if_skipped((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    """Fail a module that was skipped during collection."""
    return _fail_if_skipped((yield))


def _fail_if_skipped(report: Report) -> Report:
    if report.skipped:
        report.outcome = "failed"
        vars(report).pop("wasxfail", None)  # otherwise pytest would still exit with 0
        report.longrepr = f"skipped: {report.longrepr}"
    return report
