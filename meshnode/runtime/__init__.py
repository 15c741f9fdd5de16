"""Infrastructure shared by all features: storage threads, the engine and signature verification workers.

`runtime.py` is what a service gets. `storage.py` runs the `engine.py` on a writer thread, and `verifier_pool.py` checks
signatures beside it. `peers.py` and `files.py` are the interfaces to the network and to adopted files.
"""
