"""Whether this device is up to date, and reports of its metrics, log and surroundings.

There is one answer, built in four steps, of which only the first does any I/O:

1. `overview.py` and `service.py` read the facts: the lag of each peer (`mesh.replication.peer_status`), the adopted
   files (`files.py`), the states that the other devices have published (`database_states.py`), and the failed tasks.
2. `evidence.py` sorts them by database and device, and `state.py` finds the *conditions* of each such copy.
3. `verdicts.py` adds the problems of the whole node (`node_problems.py`), and puts all into words. The table in
   `rules.py` says what each means for every indicator.
4. `summary.py` sums the verdicts up for `status`, `peers`, `doctor`, the dashboard and `metrics.py`, and
   `wait_result.py` does for `wait.py`.

`advice.py` says whether a whole file may be opened. `sending.py` handles the last changes before a device stops.
`log_queries.py` lists events and notices, and `discovery_report.py` lists the devices on the network.
"""
