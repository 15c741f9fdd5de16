"""Membership records: issuing them, accepting them and applying their effects.

`authority` issues records, `membership` accepts them, and `transitions` applies a change, with `purge` and `reissue`.
An *authority* is a member that may sign vouches, roles and retirements. Only present and former ones have a `path`.
"""
