"""Operating a node: its status, health checks, settings and attached applications."""
