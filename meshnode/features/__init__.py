"""One package per feature, built on the core layers."""
