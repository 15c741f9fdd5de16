"""The transactions that send events to peers and receive events from them.

`meshnode.sync` decides when a job runs; this package is what the job does in the store. Start with `outbox` for sending
and `inbox` for receiving.

All events, own and relayed, are in one log, and sending to a peer means moving cursors along it. An event reaches a
frame by one of these routes:

=============  ===============  =====================================================================
route          module           used for
=============  ===============  =====================================================================
in log order   `staging`        own events, and relayed ones if the peer does not take offers
offer          `offer_planner`  relayed events, which the peer may get elsewhere: it picks from ids
resend queue   `backfill`       events behind the cursors: requested, newly allowed, wanted, rejected
live           `live_events`    new own events, ahead of a long backlog
current state  `catch_up`       the events of the current rows, ahead of their history
=============  ===============  =====================================================================

The last two are only shortcuts. They move no cursor past their events, and a receiver ignores duplicates, so
forgetting what went ahead costs bandwidth and loses nothing.

`wire` defines the terms for streams. A *catch-up* sends the current state, and then the history. Each batch reports its
*phase*: the stage, and how far that has come. An adopted file takes the state for one changeset, named by `state_mark`.
"""
