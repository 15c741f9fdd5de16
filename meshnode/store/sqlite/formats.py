"""The schema of the internal `meshnode_*` tables, as one migration script per database format.

Unsigned 64-bit clock parts are encoded by `store/sqlite/u64.py`. Scripts are split at each semicolon that ends a line,
so a comment must not end with one.
"""

from typing import Final

_FORMAT_1 = """
CREATE TABLE meshnode_meta (          -- one value per name: mesh, founder, site, HLC, counters
    name TEXT NOT NULL PRIMARY KEY,
    value
) WITHOUT ROWID;

CREATE TABLE meshnode_sites (         -- a small number for each site, used by the other tables
    no INTEGER PRIMARY KEY,
    site BLOB NOT NULL UNIQUE
);

CREATE TABLE meshnode_tables (        -- every known (schema, table); replicated once registered
    no INTEGER PRIMARY KEY,
    schema TEXT NOT NULL,
    name TEXT NOT NULL,
    registered INTEGER NOT NULL DEFAULT 0,
    own_numbers INTEGER NOT NULL DEFAULT 0, -- the application chooses INTEGER PRIMARY KEY values itself (profile §5)
    shape BLOB,                       -- the columns and key that the rows were last rebuilt for (SSP/1 §13.6)
    progress BLOB,                    -- rebuild progress; null when finished
    horizon_physical NOT NULL DEFAULT 0,
    horizon_logical NOT NULL DEFAULT 0,
    UNIQUE (schema, name)
);

CREATE TABLE meshnode_log (           -- exact event bytes (SSP/1 §2); positions are never reused
    position INTEGER PRIMARY KEY,
    site_no INTEGER NOT NULL,
    physical NOT NULL,
    logical NOT NULL,
    id_prefix INTEGER NOT NULL,       -- first 8 bytes of the event id, signed; distinguishes equal clocks
    table_no INTEGER NOT NULL,
    state INTEGER NOT NULL,           -- 0 applied, 1 held, 2 unresolved
    event BLOB NOT NULL
);
-- Ordered by clock to keep appends local. The prefix keeps lookups fast if a site reuses one clock many times.
CREATE INDEX meshnode_log_clock ON meshnode_log (site_no, physical, logical, id_prefix);
CREATE INDEX meshnode_log_held ON meshnode_log (table_no, position) WHERE state = 1;

CREATE TABLE meshnode_removed (       -- ranges of log positions that were removed deliberately (profile §8)
    first INTEGER PRIMARY KEY,
    last INTEGER NOT NULL,
    why TEXT NOT NULL
);

CREATE TABLE meshnode_reclaims (      -- tables with an eviction in progress
    table_no INTEGER PRIMARY KEY,
    everything INTEGER NOT NULL       -- 1: also evict the events that hold current values
);

CREATE TABLE meshnode_rows (          -- the merge state of each row (profile §5)
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,                -- deterministic CBOR of the row_key map
    state BLOB NOT NULL,
    reason TEXT,                      -- why the row is withheld; its values are then only in the log
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE INDEX meshnode_rows_withheld ON meshnode_rows (table_no) WHERE reason IS NOT NULL;

CREATE TABLE meshnode_watermarks (    -- the applied watermark of each group; rejections stall it (profile §6)
    site_no INTEGER NOT NULL,
    table_no INTEGER NOT NULL,        -- 0: rejections in all of the site's groups that have no row
    physical NOT NULL DEFAULT 0,
    logical NOT NULL DEFAULT 0,
    reached BLOB NOT NULL,            -- the watermark once nothing stalls it; physical and logical, 16 bytes big-endian
    rejected_low BLOB,                -- lowest rejected clock, same encoding; null once that event has settled
    rejected_high BLOB,
    PRIMARY KEY (site_no, table_no)
) WITHOUT ROWID;

CREATE TABLE meshnode_held (          -- space used by each site's events for missing tables
    site_no INTEGER NOT NULL,
    table_no INTEGER NOT NULL,
    events INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    PRIMARY KEY (site_no, table_no)
) WITHOUT ROWID;

CREATE TABLE meshnode_forgotten (     -- rows that were forgotten here (NEOTH content and privacy)
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,                -- BLAKE3-256 of the encoded key, so that the key itself is not stored
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE TABLE meshnode_receipts (      -- events of forgotten rows: only their ids are kept
    event_id BLOB NOT NULL PRIMARY KEY
) WITHOUT ROWID;

CREATE TABLE meshnode_ignored (       -- counts of payload columns that the table did not accept (SSP/1 §13.6)
    table_no INTEGER NOT NULL,
    column_name TEXT NOT NULL,
    count INTEGER NOT NULL,
    first_ms INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    PRIMARY KEY (table_no, column_name)
) WITHOUT ROWID;

CREATE TABLE meshnode_changes (       -- the change feed, written in the apply transaction
    seq INTEGER PRIMARY KEY,
    table_no INTEGER NOT NULL,
    change BLOB NOT NULL
);

CREATE TABLE meshnode_notices (       -- notices, aggregated and bounded (profile §6)
    no INTEGER PRIMARY KEY,
    kind TEXT NOT NULL,
    site BLOB NOT NULL,               -- empty if not about a site
    table_name TEXT NOT NULL,         -- empty if not about a table
    count INTEGER NOT NULL,
    first_ms INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    sample TEXT NOT NULL,
    UNIQUE (kind, site, table_name)
);
CREATE INDEX meshnode_notices_site ON meshnode_notices (site, table_name);

CREATE TABLE meshnode_records (       -- membership records, effective or not (profile §9)
    position INTEGER PRIMARY KEY,
    record_id BLOB NOT NULL UNIQUE,
    signer BLOB NOT NULL,
    verified INTEGER NOT NULL,        -- 0 while the signer's key is unknown
    counts INTEGER NOT NULL,
    record BLOB NOT NULL
);
CREATE INDEX meshnode_records_signer ON meshnode_records (signer);

CREATE TABLE meshnode_keyring (       -- admitted sites; derived from the records whenever they change
    site BLOB NOT NULL PRIMARY KEY,
    cose_key BLOB NOT NULL,
    name TEXT NOT NULL
) WITHOUT ROWID;

CREATE TABLE meshnode_invites (
    invite_id BLOB NOT NULL PRIMARY KEY,
    secret BLOB NOT NULL,
    expires_ms INTEGER NOT NULL,
    tries INTEGER NOT NULL DEFAULT 0,
    consumed_by BLOB                  -- public key of the device that used the invite
) WITHOUT ROWID;

CREATE TABLE meshnode_peers (         -- details from each peer's latest hello
    site BLOB NOT NULL PRIMARY KEY,
    name TEXT NOT NULL,
    software TEXT NOT NULL,
    last_seen_ms INTEGER NOT NULL,
    clock_offset_ms INTEGER NOT NULL
) WITHOUT ROWID;

CREATE TABLE meshnode_addresses (     -- addresses at which a site was reached (profile §11)
    site BLOB NOT NULL,
    address TEXT NOT NULL,
    last_ok_ms INTEGER NOT NULL,
    PRIMARY KEY (site, address)
) WITHOUT ROWID;

CREATE TABLE meshnode_outbound (      -- the durable cursor of each outbound stream (SSP/1 §14.1)
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    epoch BLOB NOT NULL,
    cursor INTEGER NOT NULL,          -- events are settled up to this log position
    record_cursor INTEGER NOT NULL,   -- records are settled up to this position
    settled_no INTEGER NOT NULL,      -- last settled frame number of this epoch; 0 if none
    settled_digest BLOB NOT NULL,
    rewound_ms INTEGER NOT NULL DEFAULT 0, -- when the stream last restarted from genesis
    PRIMARY KEY (site_no, path)
) WITHOUT ROWID;

CREATE TABLE meshnode_staged (        -- frames in flight and the cursors after each (NEOTH commit contract)
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    no INTEGER NOT NULL,
    frame BLOB NOT NULL,
    digest BLOB NOT NULL,
    cursor_after INTEGER NOT NULL,
    record_cursor_after INTEGER NOT NULL,
    items BLOB NOT NULL,              -- a kind byte, then 8 bytes per position (outbound_stream.py)
    filter TEXT NOT NULL,             -- the scope it was staged under
    attempts INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (site_no, path, no)
) WITHOUT ROWID;

CREATE TABLE meshnode_epochs (        -- past outbound epochs, so that their late acks are not errors (profile §8)
    no INTEGER PRIMARY KEY,
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    epoch BLOB NOT NULL
);
CREATE INDEX meshnode_epochs_stream ON meshnode_epochs (site_no, path);

CREATE TABLE meshnode_reoffers (      -- the resend queue: rejected or requested positions (profile §8)
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    kind INTEGER NOT NULL,            -- 0 event, 1 record
    position INTEGER NOT NULL,
    waiting INTEGER NOT NULL,         -- 1 rejected: waits for the next cycle
    PRIMARY KEY (site_no, path, kind, position)
) WITHOUT ROWID;
CREATE INDEX meshnode_reoffers_due ON meshnode_reoffers (site_no, path, kind, position) WHERE waiting = 0;

CREATE TABLE meshnode_inbound (       -- the state of each inbound stream
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    epoch BLOB NOT NULL,
    next INTEGER NOT NULL,
    first INTEGER NOT NULL DEFAULT 1, -- the frame number at which the epoch was opened; earlier frames are unknown
    link INTEGER NOT NULL DEFAULT 0,  -- the connection that adopted the epoch; late work from older ones is refused
    PRIMARY KEY (site_no, path)
) WITHOUT ROWID;

CREATE TABLE meshnode_acks (          -- recent acks, replayed exactly for duplicate frames (profile §8)
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    no INTEGER NOT NULL,
    digest BLOB NOT NULL,
    ack BLOB NOT NULL,
    PRIMARY KEY (site_no, path, no)
) WITHOUT ROWID;

CREATE TABLE meshnode_requests (      -- this node's unanswered requests, per peer
    request_id BLOB NOT NULL,
    site_no INTEGER NOT NULL,
    body BLOB NOT NULL,               -- CBOR of the request frame
    PRIMARY KEY (request_id, site_no)
) WITHOUT ROWID;

CREATE TABLE meshnode_answers (       -- peer requests that are queued but not yet marked answered
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    request_id BLOB NOT NULL,
    PRIMARY KEY (site_no, path, request_id)
) WITHOUT ROWID;

CREATE TABLE meshnode_frontier (      -- the causal frontier; diagnostic only (NEOTH)
    site BLOB NOT NULL PRIMARY KEY,
    counter INTEGER NOT NULL
) WITHOUT ROWID;
"""

_FORMAT_2 = """
-- The table's replication class on this node (NEOTH, content and privacy).
ALTER TABLE meshnode_tables
    ADD COLUMN class TEXT NOT NULL DEFAULT 'shared' CHECK (class IN ('shared', 'raw', 'private'));
-- The frame's format version (outbound_stream.py).
ALTER TABLE meshnode_staged ADD COLUMN format INTEGER NOT NULL DEFAULT 1;
-- When an event in the frame exceeds the replay budget; 0: never.
ALTER TABLE meshnode_staged ADD COLUMN expires_ms INTEGER NOT NULL DEFAULT 0;
-- The positions in earlier epochs from which a peer can continue with this one (outbound_stream.py).
ALTER TABLE meshnode_outbound ADD COLUMN replaces BLOB NOT NULL DEFAULT x'80';
-- The scope from the peer's latest hello.
ALTER TABLE meshnode_peers ADD COLUMN scope BLOB NOT NULL DEFAULT x'80';

CREATE TABLE meshnode_backfills (     -- pending backfills, which feed the resend queue in bounded steps
    no INTEGER PRIMARY KEY,
    site_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    schema TEXT NOT NULL,             -- '*' matches any schema
    name TEXT NOT NULL,               -- '*' matches any table
    author BLOB NOT NULL,             -- site id; empty matches any site
    covering INTEGER NOT NULL,        -- 1: only each row's covering set, not its history (covering_set.py)
    own INTEGER NOT NULL,             -- 1: requested by the peer, so its own events are included
    passed INTEGER NOT NULL,          -- the stream's log position at the start; later events are sent anyway
    last INTEGER NOT NULL,            -- last log position to scan
    place BLOB NOT NULL,              -- progress cursor; empty at the start
    UNIQUE (site_no, path, schema, name, author, covering, own)
);

CREATE TABLE meshnode_told (          -- the watermarks that each peer last reported
    peer_no INTEGER NOT NULL,
    site_no INTEGER NOT NULL,
    schema TEXT NOT NULL,             -- by name, so that a peer's report cannot add rows to meshnode_tables
    name TEXT NOT NULL,
    physical NOT NULL,
    logical NOT NULL,
    told_ms INTEGER NOT NULL,
    PRIMARY KEY (peer_no, site_no, schema, name)
) WITHOUT ROWID;

CREATE TABLE meshnode_takebacks (     -- purges in progress, and the number of events removed so far
    site BLOB NOT NULL PRIMARY KEY,
    events INTEGER NOT NULL
) WITHOUT ROWID;
"""

_FORMAT_3 = """
-- A separate cursor for other sites' events, on streams that offer them first; otherwise null.
ALTER TABLE meshnode_outbound ADD COLUMN offer_cursor INTEGER;
ALTER TABLE meshnode_staged ADD COLUMN offer_cursor_after INTEGER;
-- Like `passed`, but for other sites' events. `passed` then covers only this node's.
ALTER TABLE meshnode_backfills ADD COLUMN passed_others INTEGER NOT NULL DEFAULT 0;
UPDATE meshnode_backfills SET passed_others = passed;
-- 1: requested after a restore. Third-party events may be lost, but none of the peer's own were dropped.
ALTER TABLE meshnode_requests ADD COLUMN restored INTEGER NOT NULL DEFAULT 0;
-- The epoch's last staged frame number. Older rows get the maximum, so that no peer appears to be ahead.
ALTER TABLE meshnode_epochs ADD COLUMN last_no INTEGER NOT NULL DEFAULT 9223372036854775807;
-- 1: a device that presents the invite must wait for the user's approval.
ALTER TABLE meshnode_invites ADD COLUMN confirm INTEGER NOT NULL DEFAULT 0;
-- Public key of the first device that presented the invite, or null.
ALTER TABLE meshnode_invites ADD COLUMN candidate BLOB;
ALTER TABLE meshnode_invites ADD COLUMN candidate_name TEXT NOT NULL DEFAULT '';
ALTER TABLE meshnode_invites ADD COLUMN candidate_ms INTEGER NOT NULL DEFAULT 0;
"""

_FORMAT_4 = """
CREATE TABLE meshnode_conflicts (     -- the conflict ledger: concurrent writes to a cell, one of them by this node
    no INTEGER PRIMARY KEY,
    id BLOB NOT NULL UNIQUE,          -- derived from the two events, so both authors get the same id
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,                -- deterministic CBOR of the row_key map
    column_name TEXT,                 -- null: a write/delete conflict on the whole row
    ours BLOB NOT NULL,               -- rank of the event by this node
    our_value BLOB,                   -- CBOR; null if too large to duplicate, and then read from the log
    position INTEGER NOT NULL,        -- log position of this node's event
    theirs BLOB NOT NULL,             -- rank of the event by the other site
    their_value BLOB,
    their_no INTEGER NOT NULL,        -- the other site
    certain INTEGER NOT NULL,         -- 0: no ack shows whether the other author had seen our event
    status TEXT NOT NULL,
    reason TEXT NOT NULL DEFAULT '',  -- why the conflict was closed
    watched INTEGER NOT NULL,         -- 1: a later write to the cell may still continue this conflict
    recorded_ms INTEGER NOT NULL,
    change INTEGER NOT NULL           -- sequence number of the last update, from which subscribers resume
);
CREATE INDEX meshnode_conflicts_row ON meshnode_conflicts (table_no, key) WHERE watched = 1;
CREATE INDEX meshnode_conflicts_site ON meshnode_conflicts (their_no, status, no);
CREATE INDEX meshnode_conflicts_possible ON meshnode_conflicts (their_no, position) WHERE certain = 0 AND watched = 1;
CREATE INDEX meshnode_conflicts_open ON meshnode_conflicts (no, certain) WHERE status = 'open';
CREATE INDEX meshnode_conflicts_change ON meshnode_conflicts (change);

CREATE TABLE meshnode_taken (         -- when, by its own clock, each peer received our events (ack_ranges.py)
    peer_no INTEGER NOT NULL,
    path TEXT NOT NULL,
    first INTEGER NOT NULL,
    last INTEGER NOT NULL,
    kind INTEGER NOT NULL,
    physical,                         -- null if unknown
    logical,
    PRIMARY KEY (peer_no, path, first, last, kind)
) WITHOUT ROWID;

CREATE TABLE meshnode_repeats (       -- a site's events up to this clock may have been seen before (replay_bounds.py)
    site_no INTEGER PRIMARY KEY,
    physical NOT NULL,
    logical NOT NULL
);

-- Each occurrence gets a higher `seq`, so that readers can find new ones, and resets `acknowledged`.
ALTER TABLE meshnode_notices ADD COLUMN seq INTEGER NOT NULL DEFAULT 0;
ALTER TABLE meshnode_notices ADD COLUMN acknowledged INTEGER NOT NULL DEFAULT 0;
UPDATE meshnode_notices SET seq = no;
INSERT INTO meshnode_meta (name, value) SELECT 'next_notice', coalesce(max(no), 0) + 1 FROM meshnode_notices;
CREATE INDEX meshnode_notices_seq ON meshnode_notices (seq);

CREATE TABLE meshnode_bundles (       -- exported bundles; a peer that confirms one advances to its cursors
    no INTEGER PRIMARY KEY,
    site_no INTEGER NOT NULL,         -- the recipient; 0: any member
    epoch BLOB NOT NULL,
    last_no INTEGER NOT NULL,         -- number of the last frame, which `digest` also refers to
    digest BLOB NOT NULL,
    start INTEGER NOT NULL,           -- the bundle is complete from this log position ...
    cursor INTEGER NOT NULL,          -- ... up to this one
    record_cursor INTEGER NOT NULL,
    answers BLOB NOT NULL             -- ids of the requests that it answers
);

CREATE TABLE meshnode_log_counts (    -- event counts, so that counting never scans the whole log
    chunk INTEGER NOT NULL,           -- position >> 13: 8,192 positions (event_counts.py)
    site_no INTEGER NOT NULL,
    table_no INTEGER NOT NULL,
    events INTEGER NOT NULL,
    unresolved INTEGER NOT NULL,      -- how many of them are unresolved, and therefore never sent
    PRIMARY KEY (chunk, site_no, table_no)
) WITHOUT ROWID;
INSERT INTO meshnode_log_counts
    SELECT position >> 13, site_no, table_no, count(*), sum(state = 2) FROM meshnode_log GROUP BY 1, 2, 3;
-- Triggers keep the counts correct whichever code changes the log.
CREATE TRIGGER meshnode_log_added AFTER INSERT ON meshnode_log BEGIN
    INSERT INTO meshnode_log_counts VALUES (new.position >> 13, new.site_no, new.table_no, 1, new.state = 2)
    ON CONFLICT DO UPDATE SET events = events + 1, unresolved = unresolved + excluded.unresolved; END;
CREATE TRIGGER meshnode_log_removed AFTER DELETE ON meshnode_log BEGIN
    UPDATE meshnode_log_counts SET events = events - 1, unresolved = unresolved - (old.state = 2)
    WHERE chunk = old.position >> 13 AND site_no = old.site_no AND table_no = old.table_no; END;
CREATE TRIGGER meshnode_log_settled AFTER UPDATE OF state ON meshnode_log BEGIN
    UPDATE meshnode_log_counts SET unresolved = unresolved + (new.state = 2) - (old.state = 2)
    WHERE chunk = old.position >> 13 AND site_no = old.site_no AND table_no = old.table_no; END;
"""

_FORMAT_5 = """
CREATE TABLE meshnode_adopted (       -- tables whose plain SQL writes become events
    table_no INTEGER PRIMARY KEY,
    looked BLOB                       -- rows are compared with their merge state up to this key; null when finished
);

CREATE TABLE meshnode_captured (      -- plain SQL writes that are not signed yet, in order
    seq INTEGER PRIMARY KEY,
    table_no INTEGER NOT NULL,
    gone INTEGER NOT NULL,            -- 1: no row has this key any more; 0: read the row's current values
    k0                                -- first key column; k1 and so on are added for longer keys
);

CREATE TABLE meshnode_gate (          -- has a row only during the node's own transactions, never after a commit
    closed INTEGER PRIMARY KEY
);

-- Every program that opens the file parses all its triggers, so they use only syntax that SQLite had in 2013.
DROP TRIGGER meshnode_log_added;
CREATE TRIGGER meshnode_log_added AFTER INSERT ON meshnode_log BEGIN
    INSERT OR IGNORE INTO meshnode_log_counts VALUES (new.position >> 13, new.site_no, new.table_no, 0, 0); UPDATE
    meshnode_log_counts SET events = events + 1, unresolved = unresolved + (new.state = 2)
    WHERE chunk = new.position >> 13 AND site_no = new.site_no AND table_no = new.table_no; END;
"""

_FORMAT_6 = """
DROP TABLE meshnode_gate;
-- This trigger cost as much as the insert itself. Appends are counted once per batch instead (event_log.py).
DROP TRIGGER IF EXISTS meshnode_log_added;
"""

_FORMAT_7 = """
CREATE TABLE meshnode_clock_bounds (  -- when HLC readings were really taken (clock_bounds.py)
    above BLOB NOT NULL PRIMARY KEY,  -- readings above this one ...
    bound BLOB NOT NULL,              -- ... were taken no earlier than this
    from_wall INTEGER NOT NULL        -- 1: the bound is the wall clock at that moment
) WITHOUT ROWID;

CREATE TABLE meshnode_reports (       -- the latest signed progress report of each member (report_store.py)
    site BLOB NOT NULL PRIMARY KEY,
    via BLOB,
    received_ms INTEGER NOT NULL,
    cursor_sum INTEGER NOT NULL,
    digest BLOB NOT NULL,
    report BLOB NOT NULL
) WITHOUT ROWID;

CREATE TABLE meshnode_log_sums (      -- a cache that can be emptied at any time (log_checksums.py)
    chunk INTEGER NOT NULL,
    chunk_events INTEGER NOT NULL,    -- events in the whole chunk when it was summed
    site_no INTEGER NOT NULL,
    table_no INTEGER NOT NULL,
    events INTEGER NOT NULL,
    checksum INTEGER NOT NULL,
    physical INTEGER NOT NULL,        -- of the newest event
    PRIMARY KEY (chunk, site_no, table_no)
) WITHOUT ROWID;
"""

# From here on, `meshnode_adopted` and `meshnode_captured` are only read, to move a store out of an adopted file.
_FORMAT_8 = """
-- The renames of the table's columns (renames.py).
ALTER TABLE meshnode_tables ADD COLUMN renames BLOB;
-- Set by `table remove`: the class that the table gets back when it is added again.
ALTER TABLE meshnode_tables ADD COLUMN removed_class TEXT CHECK (removed_class IN ('shared', 'raw', 'private'));
-- The author of the latest ignored value; null in older rows.
ALTER TABLE meshnode_ignored ADD COLUMN site BLOB;

CREATE TABLE meshnode_files (         -- adopted files (adopted_files.py)
    no INTEGER PRIMARY KEY,
    path TEXT NOT NULL UNIQUE,
    options BLOB NOT NULL,
    state BLOB                        -- null after a rebuild of the store
);

CREATE TABLE meshnode_file_tables (   -- the replicated tables that each file shows
    table_no INTEGER PRIMARY KEY,
    file_no INTEGER NOT NULL,
    binding BLOB NOT NULL
);

CREATE TABLE meshnode_base (          -- each row as its file held it after the last capture or checkout
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    row BLOB NOT NULL,
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE TABLE meshnode_claims (        -- an index of the base rows by the unique values that they hold, want or refer to
    table_no INTEGER NOT NULL,
    claim BLOB NOT NULL,
    role INTEGER NOT NULL,
    row_table_no INTEGER NOT NULL,
    row_key BLOB NOT NULL,
    PRIMARY KEY (table_no, claim, role, row_table_no, row_key)
) WITHOUT ROWID;

CREATE TABLE meshnode_unsigned (      -- base rows with captured changes that are not events yet
    seq INTEGER PRIMARY KEY,
    file_no INTEGER NOT NULL,
    queue INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    UNIQUE (table_no, key)
);
CREATE INDEX meshnode_unsigned_order ON meshnode_unsigned (file_no, queue, at_ms);

CREATE TABLE meshnode_undo (          -- base rows before a checkout that the file may not have committed
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    row BLOB,
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE TABLE meshnode_pending (       -- rows that wait for a checkout (pending_rows.py)
    seq INTEGER PRIMARY KEY,
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    changeset BLOB NOT NULL,
    UNIQUE (table_no, key, changeset)
);
CREATE INDEX meshnode_pending_changeset ON meshnode_pending (changeset) WHERE changeset <> x'';

CREATE TABLE meshnode_changesets (    -- changesets of which only some events have arrived
    id BLOB NOT NULL PRIMARY KEY,
    seen INTEGER NOT NULL,
    total INTEGER,                    -- null until the last event arrives
    newest BLOB NOT NULL,             -- clock of the newest event seen
    seen_ms INTEGER NOT NULL
) WITHOUT ROWID;

CREATE TABLE meshnode_file_conflicts ( -- rows that a file hides, and values that it could not keep
    id BLOB NOT NULL PRIMARY KEY,
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    status TEXT NOT NULL,
    active INTEGER NOT NULL,          -- 1: the row is still hidden or invalid, 2: and a repair is waiting
    change INTEGER NOT NULL,          -- numbered together with meshnode_conflicts
    recorded_ms INTEGER NOT NULL,
    detail BLOB NOT NULL
) WITHOUT ROWID;
CREATE INDEX meshnode_file_conflicts_row ON meshnode_file_conflicts (table_no, key);
CREATE INDEX meshnode_file_conflicts_change ON meshnode_file_conflicts (change);
CREATE INDEX meshnode_file_conflicts_waiting ON meshnode_file_conflicts (table_no) WHERE active = 2;
CREATE INDEX meshnode_file_conflicts_active ON meshnode_file_conflicts (table_no, key) WHERE active;

CREATE TABLE meshnode_schema_records ( -- table definitions and version changes (schema_records.py)
    position INTEGER PRIMARY KEY,     -- numbered together with meshnode_records
    record_id BLOB NOT NULL UNIQUE,
    signer BLOB NOT NULL,
    issued BLOB NOT NULL,
    schema TEXT,                      -- null, like `name`, for a version change
    name TEXT,
    raw INTEGER NOT NULL,
    record BLOB NOT NULL
);
CREATE UNIQUE INDEX meshnode_schema_records_table ON meshnode_schema_records (signer, schema, name);
"""

# `migrate` fills `meshnode_log_rows` afterwards, because SQL cannot parse events.
_FORMAT_9 = """
CREATE TABLE meshnode_log_rows (      -- an index of the log by row (row_hashes.py)
    range_no INTEGER NOT NULL,
    row_hash INTEGER NOT NULL,
    position INTEGER NOT NULL,
    PRIMARY KEY (range_no, row_hash, position)
) WITHOUT ROWID;

ALTER TABLE meshnode_schema_records ADD COLUMN cut INTEGER NOT NULL DEFAULT 0;
DROP INDEX meshnode_schema_records_table;
CREATE UNIQUE INDEX meshnode_schema_records_table ON meshnode_schema_records (signer, schema, name, cut);

CREATE TABLE meshnode_history_gaps (  -- periods of which the log may lack events (history_gaps.py)
    table_name TEXT NOT NULL,         -- schema.name, or empty for every table
    reason TEXT NOT NULL,
    site BLOB NOT NULL,
    until_ms INTEGER NOT NULL,
    exact_from_ms INTEGER NOT NULL,
    expected BLOB,
    PRIMARY KEY (table_name, reason, site)
) WITHOUT ROWID;
-- Older formats did not record which events they dropped, so these gaps assume the worst.
INSERT INTO meshnode_history_gaps
    SELECT '', why, site, newest, CASE why WHEN 'lost' THEN 9223372036854775807 ELSE newest END, NULL
    FROM (SELECT why, x'' AS site FROM meshnode_removed WHERE why IN ('compacted', 'lost')
          UNION SELECT 'opted in', x'' FROM meshnode_meta WHERE name = 'policy_generation' AND value > 1
          UNION SELECT 'old peer', site FROM meshnode_peers),
         (SELECT max(physical) AS newest FROM meshnode_log WHERE typeof(physical) = 'integer')
    WHERE newest NOT NULL;
INSERT OR IGNORE INTO meshnode_history_gaps
    SELECT table_name, 'evicted all', x'', horizon, 9223372036854775807, NULL
    FROM (SELECT schema || '.' || name AS table_name, max(horizon_physical,
                 coalesce((SELECT value FROM meshnode_meta WHERE name = 'former_horizon_' || no), 0)) AS horizon
          FROM meshnode_tables)
    WHERE horizon > 0;
"""

_FORMAT_10 = """
CREATE TABLE meshnode_blobs (         -- large values and attachments, stored or missing (store/blobs/content.py)
    no INTEGER PRIMARY KEY,
    hash BLOB,                        -- null while the blob is being added or removed
    size INTEGER NOT NULL,
    missing INTEGER NOT NULL,         -- chunks that are not stored
    problem TEXT NOT NULL DEFAULT '', -- why they are not arriving
    requested INTEGER NOT NULL DEFAULT 0, -- 1: download it even if its table's attachments are on demand
    kept_until_ms INTEGER NOT NULL DEFAULT 0, -- keep it until then even if no event refers to it
    UNIQUE (hash, size)
);
CREATE INDEX meshnode_blobs_missing ON meshnode_blobs (no) WHERE missing;

CREATE TABLE meshnode_blob_chunks (
    blob_no INTEGER NOT NULL,
    no INTEGER NOT NULL,
    digest BLOB NOT NULL,
    data BLOB,                        -- null until the chunk arrives
    UNIQUE (blob_no, no)
);

CREATE TABLE meshnode_blob_refs (     -- the logged events that refer to each blob (references.py)
    position INTEGER NOT NULL,
    blob_no INTEGER NOT NULL,
    attachment INTEGER NOT NULL,      -- 0: a large value
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    PRIMARY KEY (position, blob_no, attachment)
) WITHOUT ROWID;
CREATE INDEX meshnode_blob_refs_blob ON meshnode_blob_refs (blob_no);
CREATE INDEX meshnode_blob_refs_row ON meshnode_blob_refs (table_no, key);
CREATE TRIGGER meshnode_log_dereferenced AFTER DELETE ON meshnode_log BEGIN
    DELETE FROM meshnode_blob_refs WHERE position = old.position; END;

CREATE TABLE meshnode_blob_holders (  -- the blobs that each peer has, or does not want (holders.py)
    blob_no INTEGER NOT NULL,
    site_no INTEGER NOT NULL,
    PRIMARY KEY (blob_no, site_no)
) WITHOUT ROWID;

CREATE TABLE meshnode_waiting (       -- events that are merged once a large value arrives (waiting_rows.py)
    seq INTEGER PRIMARY KEY,
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    rank BLOB NOT NULL,
    blob_no INTEGER,                  -- one of the blobs that the row needs; null: the row is due to be looked at
    UNIQUE (table_no, key, rank)
);
CREATE INDEX meshnode_waiting_blob ON meshnode_waiting (blob_no);

-- Earlier formats logged references without knowing them. The engine indexes them (content_retry.py).
INSERT INTO meshnode_meta (name, value)
    SELECT 'unindexed_blobs', 1 FROM meshnode_log WHERE instr(event, CAST(':meshnode-blob' AS BLOB)) LIMIT 1;
"""

# From this format on, new events are packed (stored_events.py). Existing events and changes stay as they are.
_FORMAT_11 = """
-- The log position of the event that supplies a change's values, site and clock, or null (changes.py)
ALTER TABLE meshnode_changes ADD COLUMN position INTEGER;
CREATE INDEX meshnode_changes_position ON meshnode_changes (position) WHERE position NOT NULL;
"""

_FORMAT_12 = """
CREATE TABLE meshnode_heads (         -- what a row's conflicts follow from, besides its winners (row_heads.py)
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    ranks BLOB NOT NULL,
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE TABLE meshnode_merges (        -- rows whose concurrent edits wait for a merge rule (merge_queue.py)
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    since_ms INTEGER NOT NULL,
    version INTEGER NOT NULL,
    due_ms INTEGER NOT NULL,
    PRIMARY KEY (table_no, key)
) WITHOUT ROWID;

CREATE TABLE meshnode_old_members (   -- sites that may run a release without ancestry (ancestry_periods.py)
    site BLOB PRIMARY KEY
) WITHOUT ROWID;
INSERT INTO meshnode_old_members SELECT site FROM meshnode_keyring;

-- Earlier formats did not record the clocks of this site's removed events, so assume the latest (own_events.py).
INSERT OR IGNORE INTO meshnode_meta (name, value)
SELECT 'own_removed', value FROM meshnode_meta WHERE name = 'clock' AND EXISTS (SELECT 1 FROM meshnode_removed);

-- 1 while the conflict follows from ancestry. Neither side need be this node's then.
ALTER TABLE meshnode_conflicts ADD COLUMN derived INTEGER NOT NULL DEFAULT 0;
-- In a conflict with a delete, a CBOR map from each written column to the rank of its event
ALTER TABLE meshnode_conflicts ADD COLUMN cells BLOB;
CREATE INDEX meshnode_conflicts_derived ON meshnode_conflicts (table_no, key) WHERE derived = 1;
DROP INDEX meshnode_conflicts_site;
CREATE INDEX meshnode_conflicts_site ON meshnode_conflicts (their_no, status, no) WHERE derived = 0;
"""

_FORMAT_13 = """
ALTER TABLE meshnode_invites ADD COLUMN role TEXT NOT NULL DEFAULT 'member';
"""

_FORMAT_14 = """
-- A row's entries are ordered by clock, so that its history can be read newest first (row_hashes.py).
CREATE TEMP TABLE meshnode_indexed AS SELECT range_no, row_hash, physical, logical, position
    FROM meshnode_log_rows CROSS JOIN meshnode_log USING (position);
DROP TABLE meshnode_log_rows;
CREATE TABLE meshnode_log_rows (
    range_no INTEGER NOT NULL,
    row_hash INTEGER NOT NULL,
    physical NOT NULL,
    logical NOT NULL,
    position INTEGER NOT NULL,
    PRIMARY KEY (range_no, row_hash, physical, logical, position)
) WITHOUT ROWID;
INSERT OR IGNORE INTO meshnode_log_rows SELECT * FROM temp.meshnode_indexed;
DROP TABLE temp.meshnode_indexed;

CREATE TABLE meshnode_large_events (  -- events over 1 KiB, whose old versions are stored as deltas (large_events.py)
    position INTEGER PRIMARY KEY,
    row_hash INTEGER NOT NULL,
    size INTEGER NOT NULL,            -- of the signed bytes
    state INTEGER NOT NULL,           -- 0 whole, 1 whole and due to be examined, 2 a base, 3 a delta
    base INTEGER                      -- the position of a delta's base
);
-- Of the existing events, only those over 4 KiB are stored unpacked, and so have a size that SQL can tell.
INSERT OR IGNORE INTO meshnode_large_events SELECT position, row_hash, length(event), 1, NULL
    FROM meshnode_log_rows CROSS JOIN meshnode_log USING (position) WHERE length(event) > 4096;
CREATE INDEX meshnode_large_events_row ON meshnode_large_events (row_hash, state, base);
CREATE INDEX meshnode_large_events_due ON meshnode_large_events (position) WHERE state = 1;
CREATE TRIGGER meshnode_log_untracked AFTER DELETE ON meshnode_log BEGIN
    DELETE FROM meshnode_large_events WHERE position = old.position; END;

-- The ledger takes over the rows of meshnode_file_conflicts, whose details are then indexed (migrations.py).
-- `detail` is null in a conflict between two events. `rival` is the key of the other row in the conflict.
ALTER TABLE meshnode_conflicts ADD COLUMN detail BLOB;
ALTER TABLE meshnode_conflicts ADD COLUMN rival BLOB;
-- 1: the row is still hidden or invalid, 2: and a repair is waiting
ALTER TABLE meshnode_conflicts ADD COLUMN active INTEGER NOT NULL DEFAULT 0;
-- The id of the conflict that is listed in place of this one (repeats.py)
ALTER TABLE meshnode_conflicts ADD COLUMN joined BLOB;
INSERT INTO meshnode_conflicts
    (id, table_no, key, status, active, change, recorded_ms, detail, ours, theirs, position, their_no, certain, watched)
    SELECT *, x'', x'', 0, 0, 1, 0 FROM meshnode_file_conflicts ORDER BY change;
DROP TABLE meshnode_file_conflicts;
DROP INDEX meshnode_conflicts_site;
CREATE INDEX meshnode_conflicts_site ON meshnode_conflicts (their_no, status, no) WHERE derived = 0 AND detail IS NULL;
DROP INDEX meshnode_conflicts_open;
CREATE INDEX meshnode_conflicts_open ON meshnode_conflicts (recorded_ms, no, certain, joined) WHERE status = 'open';
CREATE INDEX meshnode_conflicts_key ON meshnode_conflicts (key, table_no);
CREATE INDEX meshnode_conflicts_active ON meshnode_conflicts (table_no, key) WHERE active;
CREATE INDEX meshnode_conflicts_waiting ON meshnode_conflicts (table_no) WHERE active = 2;
CREATE INDEX meshnode_conflicts_rival ON meshnode_conflicts (rival) WHERE rival NOT NULL;
CREATE INDEX meshnode_conflicts_joined ON meshnode_conflicts (joined) WHERE joined NOT NULL;
CREATE TRIGGER meshnode_conflicts_removed AFTER DELETE ON meshnode_conflicts BEGIN
    UPDATE meshnode_conflicts SET joined = NULL WHERE joined = old.id; END;
"""

# From this format on, records of adopted tables have short forms. `migrate` rewrites the existing ones (shortening.py).
_FORMAT_15 = """
CREATE TABLE meshnode_layouts (       -- the column names and site ids that short records leave out (layouts.py)
    no INTEGER PRIMARY KEY,           -- CRC-32 of the layout
    layout BLOB NOT NULL
);

CREATE TABLE meshnode_spare_layouts ( -- a second copy, on other pages
    no INTEGER PRIMARY KEY,
    layout BLOB NOT NULL
);
"""

_FORMAT_16 = """
-- The peer whose current rows can complete the changeset, because it sent the latest of its events
ALTER TABLE meshnode_changesets ADD COLUMN sender BLOB;
"""

_FORMAT_17 = """
-- Replicated tables have guards (store/tables/write_guards.py), which would refuse an earlier release's writes.
-- An attachment is marked by a `kept_until_ms` (store/blobs/references.py).
UPDATE meshnode_blobs SET kept_until_ms = 1 WHERE NOT kept_until_ms AND hash NOT NULL
    AND NOT EXISTS (SELECT 1 FROM meshnode_blob_refs WHERE blob_no = meshnode_blobs.no AND NOT attachment);
-- Conflicts are no longer inferred from acks. The listed ones stay (engine/conflicts/stored_conflicts.py).
DROP TABLE meshnode_taken;
DROP TABLE meshnode_repeats;
DROP TABLE meshnode_old_members;
DROP INDEX meshnode_conflicts_possible;
DELETE FROM meshnode_meta WHERE name = 'bundled_to' OR name GLOB 'blob_peer_*';
DELETE FROM meshnode_conflicts WHERE status = 'agreed' AND derived = 0 AND detail IS NULL;

CREATE TABLE meshnode_moved_ids (     -- ids that an application may still use for rows which have left them
    table_no INTEGER NOT NULL,
    old_id NOT NULL,
    token INTEGER NOT NULL,           -- of the row that had it
    new_id,                           -- null if the file does not show that row
    until_ms INTEGER NOT NULL,
    PRIMARY KEY (table_no, old_id, token)
) WITHOUT ROWID;
CREATE INDEX meshnode_moved_ids_token ON meshnode_moved_ids (table_no, token);
CREATE INDEX meshnode_moved_ids_until ON meshnode_moved_ids (until_ms);
"""

# Existing base rows keep their large values in their records until they are next written.
_FORMAT_18 = """
CREATE TABLE meshnode_base_values (   -- the large values of base rows and their undo records (base_values.py)
    no INTEGER PRIMARY KEY,
    digest BLOB NOT NULL UNIQUE,
    content NOT NULL
);

CREATE TABLE meshnode_base_value_uses ( -- the rows that need each of them
    table_no INTEGER NOT NULL,
    key BLOB NOT NULL,
    digest BLOB NOT NULL,
    PRIMARY KEY (table_no, key, digest)
) WITHOUT ROWID;
CREATE INDEX meshnode_base_value_users ON meshnode_base_value_uses (digest);
CREATE TRIGGER meshnode_base_value_unused AFTER DELETE ON meshnode_base_value_uses
    WHEN NOT EXISTS (SELECT 1 FROM meshnode_base_value_uses WHERE digest = old.digest) BEGIN
    DELETE FROM meshnode_base_values WHERE digest = old.digest; END;
"""

MIGRATIONS: Final = (
    _FORMAT_1,
    _FORMAT_2,
    _FORMAT_3,
    _FORMAT_4,
    _FORMAT_5,
    _FORMAT_6,
    _FORMAT_7,
    _FORMAT_8,
    _FORMAT_9,
    _FORMAT_10,
    _FORMAT_11,
    _FORMAT_12,
    _FORMAT_13,
    _FORMAT_14,
    _FORMAT_15,
    _FORMAT_16,
    _FORMAT_17,
    _FORMAT_18,
)
