"""Whether this device is up to date, and reports of its metrics, log and surroundings.

There is one answer, built in three steps. `overview.py` reads the facts from one snapshot: the lag of each peer
(`features.replication.peer_status`) and the adopted files (`files.py`). `api.states` turns a peer's lag into its state.
`summary.py` turns those into the state of the node, its *problems* (what needs the user) and its unfinished work.

Each device publishes the states of its databases and reads the others' (`database_states.py`). The table in
`verdicts.py` says what those states, the problems and the work mean for every indicator. `advice.py` says whether a
whole file may be opened. `sending.py` handles the last changes before a device stops.

`service.py` returns the result to `status`, `peers`, `doctor` and the dashboard. `wait.py` and `metrics.py` use the
same lag. `log_queries.py` lists events and notices, and `discovery_report.py` lists the devices on the network.
"""
