"""Print metrics in Prometheus text format: queues, windows, lag, verdicts, frames, bytes and timings.

Without a running node, only the metrics stored in the database are available. `--output table` shows one sample per
row. To scrape the metrics, set `metrics_port` in config.toml.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import Any

from meshnode.api.views.metrics import MetricView, Sample, exposition
from meshnode.cli import connect
from meshnode.cli.output import print_many


def run(options: argparse.Namespace) -> None:
    metrics = connect.read(options, lambda node: node.metrics())
    if options.output is None:
        sys.stdout.write(exposition(metrics))
    else:
        print_many(_rows(metrics, for_people=options.output == "table"), options.output, _COLUMNS)


_COLUMNS = ("metric", "labels", "value")


def _rows(metrics: Sequence[MetricView], *, for_people: bool) -> list[dict[str, Any]]:
    """Return one row per sample. Table output omits histogram buckets."""
    return [
        {
            "metric": metric.name + sample.suffix,
            "kind": metric.kind,
            "labels": _text(sample) if for_people else sample.labels,
            "value": sample.value,
        }
        for metric in metrics
        for sample in metric.samples
        if not (for_people and sample.suffix == "_bucket")
    ]


def _text(sample: Sample) -> str:
    return " ".join(f"{name}={value}" for name, value in sample.labels.items())
