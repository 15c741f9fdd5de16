"""One package per feature, built on the core layers.

A feature's `service.py` implements its operations from `api/interface.py`, and `node/services.py` builds the services.
Each package defines its own terms; the shared ones are in `model`, `merge` and `store.tables`.
"""
