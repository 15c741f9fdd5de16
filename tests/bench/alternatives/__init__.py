"""Benchmarks optional alternative sync systems on the same workload: `python -m tests.bench.alternatives`."""
