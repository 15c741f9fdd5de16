"""Running sync sessions over peer connections, and measuring how far each peer is behind.

`network.py` owns the connections, and gives each a `session_driver.py`. `mesh.py` joins their state with the stored
one in a snapshot, from which `peer_status.py` computes the lag and `stream_report.py` describes the streams.
`wire` defines the terms for streams, and `net` those for connections.

- Lag is stated from the peer's side: it is *behind* by what it lacks, and *ahead* by what this node lacks.
- A group's *gap* is the time between the watermarks of two devices.
- A *path* is a way of delivery, by connection or by bundle, and has its own cursors.
- The *frontier* is this node's vector clock (protocol §8.10).
"""
