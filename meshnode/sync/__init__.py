"""Delivery to and from one peer as a sans-I/O state machine: bytes and time go in, effects come out.

`session.py` routes frames to `sender.py` and `receiver.py`, and `effects.py` lists what it returns. `wire` defines
the terms for streams.

- *Live* frames carry this node's newest writes ahead of a long backlog.
- An *offer* lists other authors' events by id, and the peer asks for those that it lacks. It is delayed if the peer is
  connected to the author.
- A *cycle* is the periodic check for anything to send or retry.
- A receiver that has been sent everything *adopts* the sender's watermarks, which is how they pass through relays.
- An HLC is beyond the *skew bound* if it is too far in the future.

A driver (`mesh.replication` over QUIC, `tests/support/pair.py` in memory) follows these rules:

1.  Create a `SyncSession` once the peer is authenticated. If the peer is not in the keyring, pass `admitted=False` and
    feed only the control stream; the session returns `Introduced` or `Close`. Store the introduced records, and close
    with code 3 unless they make the peer a member.
2.  Read a `LinkState` from the store and pass it to `start`. Nothing is sent before that.
3.  Perform the effects that each input returns, in order. `SendControl` and `SendEvents` hold exact stream bytes.
    `Close` is always the last effect.
4.  Run each job as one transaction on the writer thread. Once it is durable, pass its result back exactly once:

    ========  ===================================  =======================================
    job       store call                           result
    ========  ===================================  =======================================
    Advance   engine.delivery.outbox.advance       `advanced(AdvanceResult | None, now)`
    Resend    engine.delivery.outbox.resend        `resent(frames | None, now)`
    NewEpoch  engine.delivery.outbox.open_epoch    `epoch_opened(stream | None, now)`
    Answer    engine.delivery.outbox.queue_answer  `answer_stored(bool, now)`
    Commit    engine.delivery.inbox.receive        `committed(CommitResult | None, now)`
    ========  ===================================  =======================================

    At most one sending job and one `Commit` run at a time, and other inputs may arrive meanwhile. On CorruptStateError,
    call `stream_failed` for a sending job and close the connection for a `Commit`. Any other error closes with code 9.
5.  Call `timer` at `next_timer`, and re-read that after every input. `now` is the wall clock in milliseconds. If it
    steps back, timers fire early.
6.  Call `log_grew` after any commit made outside the session, including another session's `Commit` with `added`. Call
    `requests` when this node needs history from the peer, `linked` when a connection opens or closes, and `hurry` when
    a caller waits for the peer to catch up.
7.  All durable state is in the store, so a session may be dropped after any effect. Run one session per peer, and let
    its jobs finish before reading the next `LinkState`. If two do overlap, nothing is lost: the store rejects the jobs
    of the one with the outdated epoch, which then closes with code 6.
"""
