"""The `rows` scenario completes on a tiny workload, and reports each of its ratios."""

from dataclasses import replace

import pytest

from meshnode.bench.plan import QUICK
from meshnode.bench.report import lines
from meshnode.bench.runner import measure

pytestmark = pytest.mark.slow


async def test_every_operation_is_measured(tmp_path):
    plan = replace(QUICK, operation_rows=20, wide_rows=2, ceiling_s=0.01)
    figures = await measure(plan, ["rows"], tmp_path, lambda _message: None)
    assert min(figures.rows.insert_cpu_s, figures.rows.undo_cpu_s, figures.rows.wide_receiver_cpu_s) > 0
    assert sum(each.group == "ratio" for each in lines(figures)) == 8
