"""Signed progress reports, which show how far indirectly connected members have synced."""
