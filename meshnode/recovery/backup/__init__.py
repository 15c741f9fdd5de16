"""Backing up a device and restoring it.

`backup.py` writes `snapshots.py`'s copies in the format of `archive.py`. `restore.py` unpacks them into a *staged*
home, a complete one in a temporary folder, which `home_swap.py` moves into place. `kept_copies.py` erases
forgotten rows from the files that were moved aside.
"""
