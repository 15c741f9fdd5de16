"""Running sync sessions over peer connections and reporting their state.

`network.py` owns the connections, and gives each a `session_driver.py`. `mesh.py` joins their state with the stored
one, from which `peer_status.py` and `sync_status.py` build the views that `service.py` returns. `meshnode.sync` defines
the terms for streams and watermarks. A *twin* is a second running copy of a device.
"""
