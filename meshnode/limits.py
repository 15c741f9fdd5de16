"""The node's limits and the reasons for them (protocol §12). All are inclusive, and a name's suffix gives its unit."""

KIB = 1024
MIB = 1024 * KIB

# --- Untrusted input: what one message may cost before it is verified.
CBOR_DEPTH = 8  # nesting levels; bounds decoder recursion (protocol §2)
FRAME_BYTES = 2 * MIB  # one frame; bounds the memory that a length prefix can reserve (protocol §7)
CONTROL_FRAME_ITEMS = 2**18  # CBOR items per control frame; an empty array decodes to 70 times its size
EVENT_FRAME_ITEMS = 2**15  # CBOR items per event or pairing frame; more than its records can need
EVENT_BYTES = 1 * MIB  # one event (protocol §4)
RECORD_BYTES = 16 * KIB  # one record (protocol §9)
HELLO_BYTES = 64 * KIB  # the hello frame, sent by a member before the session is established (protocol §12)
INTRODUCE_BYTES = 64 * KIB  # the introduce frame, sent by a site not yet known as a member (protocol §7)
DEFLATED_BYTES = 4 * MIB  # a decompressed batch; stops decompression bombs (protocol §8)
DELETED_ROWS = 32  # rows per request for last values; each answer may name every member (protocol §28)
OFFER_EVENTS = 1024  # events per offer; each costs the receiver a log lookup (protocol §14)
LINKED_SITES = 64  # sites per `links` frame; equal to the connection limit (protocol §14)
LABEL_BYTES = 128  # `name`, `software` and `reason` in frames, in UTF-8 (protocol §8)

# --- Shape of an event (protocol §4).
NAME_BYTES = 128  # a schema, table or column name, in UTF-8
KEY_COLUMNS = 16  # columns of a row key
PAYLOAD_COLUMNS = 256  # columns of a payload

# --- Large values and attachments (protocol §24).
BLOB_CHUNK_BYTES = 1 * MIB  # the unit in which content is hashed, stored and sent; part of every blob's address
VALUE_BYTES = 256 * MIB  # one TEXT or BLOB value; SQLite and Python hold it in memory whole
IMPORTED_ROW_BYTES = 32 * MIB  # one row of an imported file; a stray quote makes the parser buffer twice this
ATTACHMENT_BYTES = 16 * 1024 * MIB  # one attachment; the digests of its chunks must fit in a frame
ATTACHMENT_NAME_BYTES = 255  # its file name, in UTF-8
UNUSED_ATTACHMENT_MS = 24 * 3_600_000  # how long a new attachment is kept before a row refers to it
BLOBS_PER_QUESTION = 1024  # blobs that a peer may ask about at once; each costs a lookup
PARTS_PER_REQUEST = 16  # chunks that a peer may request at once
BLOB_SILENCE_S = 20.0  # time without a byte of an answer, after which another peer may supply the blob
FREE_DISK_BYTES = 64 * MIB  # disk space that blobs never use, so that rows can still be written

# --- Clock.
EARLIEST_PLAUSIBLE_MS = 1_767_225_600_000  # 2026-01-01; an earlier wall clock predates this software
SKEW_MS = 300_000  # how far a peer's clock may be ahead; future-dated writes would always win (SSP/1 §5.1)
CLOCK_OFFSET_NOTICE_MS = 60_000  # clock offset at which both nodes record a notice (protocol §8)

# --- Delivery.
BATCH_EVENTS = 512  # events in one batch
BATCH_BYTES = 256 * KIB  # bytes of events in one batch; a single larger event still fits
WINDOW_FRAMES = 8  # staged frames in flight to one peer; bounds what a stalled peer costs us
WINDOW_MS = 140  # a peer's processing time kept in flight; limits queueing behind a backlog
LIVE_BACKLOG = 512  # backlog, in log positions, at which new local events skip ahead (protocol §18)
LIVE_BACKLOG_BYTES = 4 * MIB  # the same for a few large events; twice what a window holds
LIVE_FRAMES = 2  # window frames reserved for live events, so that neither they nor the backlog starve
LIVE_EVENTS = 32  # events per live frame; limits a write flood's share of a full window
LIVE_WAITING = 128  # queued live events; beyond this, the older ones join the backlog
# More rows than this take seconds to sign or send. Members are told that so many await signing, and closing leaves
# a commit or backlog of that size for the next start.
BULK_ROWS = 5_000
CATCH_UP_BACKLOG = 1024  # events of backlog above which current state may go first (protocol §25)
WAITING_EVENTS = 100_000  # events that wait for the rest of their changesets; beyond that, they are merged as they are
CATCH_UP_ADOPTED_ROWS = 100_000  # more are sent in order, because an adopted file takes the state in one transaction
UNCOMMITTED_BYTES = 2 * MIB  # a peer's frames not yet on disk; beyond this, the receive window stays closed
LEAVING_LINKS = 4  # a peer's closed connections with pending jobs; limits reconnects while the disk is stalled
COMMIT_EVENTS = 256  # events per receiving transaction after its first frame; limits other jobs' wait
JOIN_S = 0.005  # how long more jobs may join a group commit; limits the first job's wait
STORED_ACK_WINDOWS = 2  # windows of acks kept to answer repeats byte for byte
GENESIS_REWIND_MS = 60_000  # minimum time between rewinds to genesis, in case a peer keeps losing its state
CYCLE_MS = 30_000  # maximum time between sync cycles
DEFLATE_FROM_BYTES = 1 * KIB  # smallest batch worth compressing; a single event hardly shrinks
OFFER_WAIT_MS = 30_000  # delay before offering an event to a peer that is connected to its author
LINKS_MS = 1_000  # time between `links` frames to one peer
QUIET_WATERMARKS_MS = 120_000  # maximum delay of watermarks that are only used for status
IDLE_WATERMARKS_MS = 3_000  # those watermarks are sent earlier once they have not changed for this long
KNOWN_RANGES = 4096  # log ranges remembered as held by one peer; forgotten ones are offered again
KNOWN_IDS = 4096  # events remembered as held by one peer before they arrive here; likewise
FRONTIER_SITES = 256  # slots of the causal frontier; bounds invented identities (NEOTH)
COMPARED_TABLES = 1024  # tables per comparison; the rest are reported as skipped
COMPARED_COLUMNS = 16_384  # columns of all compared tables
COMPARED_RANGES = 256  # ranges, items or names per comparison request; bounds the cost of a response
COMPARED_BYTES = 512 * KIB  # one request or response; a single entry always fits
COMPARED_ITEMS = 16_384  # items per response
COMPARISONS_SERVED = 4  # concurrent comparisons for peers; each keeps its trees in memory
COMPARE_REQUESTS = 4096  # requests served per comparison
COMPARE_WORK_S = 120.0  # time spent on responses per comparison, excluding the scan; stops endless requests
COMPARE_IDLE_S = 60.0  # idle timeout of a comparison
COMPARE_WAIT_S = 600.0  # total wait for responses per comparison; stops a peer that trickles them
COMPARE_SCAN_S = 900.0  # time allowed for a peer's initial scan
COMPARE_NAMED = 1024  # ranges, and items per side, examined in detail; the rest are only counted
COMPARE_NAMES_BYTES = 16 * MIB  # one side's item names, mostly row keys, each of which can be 1 MiB
FRAME_NUMBER_MAX = 2**63 - 2  # the next frame number must still fit a signed 64-bit SQLite integer
COUNTER_MAX = 2**63 - 1  # where a frontier counter saturates

# --- This node's own files.
CONFIG_BYTES = 64 * KIB  # `config.toml` is reread every two seconds, so a huge file must be refused

# --- Storage whose size peers control (protocol §6).
HELD_BYTES_PER_SITE = 64 * MIB  # events held for tables that do not exist here
REJECTED_PER_GROUP = 64  # rejected events tracked by HLC: the highest ones, plus the lowest
UNKNOWN_GROUPS_PER_SITE = 256  # groups of tables that do not exist here
NOTICE_ROWS = 10_000  # aggregated notices kept
NOTICE_TABLES_PER_SITE = 64  # distinct table names in one site's notices; the rest share one entry
UNVERIFIED_RECORDS = 1024  # total records kept from signers whose keys are not yet known
HONOURED_RECORDS = (RECORD_BYTES - 1 * KIB) // 34  # record ids in one retirement, each with its CBOR head (protocol §9)
PENDING_RECORDS_PER_SIGNER = 1024  # records kept per signer that are not yet in effect
SCHEMA_RECORD_BYTES = 256 * KIB  # one table definition or version change; fits 256 columns with long names
SCHEMA_RECORD_ITEMS = 2**15  # CBOR items in one; bounds the memory that decoding takes
SCHEMA_RECORDS_PER_SIGNER = 4096  # current table definitions and version changes kept per signer
SCHEMA_BYTES_PER_SIGNER = 16 * MIB  # their total size
AUTOMATIC_TABLES = 512  # tables that the members' definitions can make a node create
AUTOMATIC_CHANGES = 128  # tables created and columns added or renamed per transaction; limits other jobs' wait
FORMER_NAMES = 64  # earlier names of one column
IGNORED_COLUMNS_PER_TABLE = 256  # unknown columns tracked per table; the rest share one entry
RENAMES_PER_TABLE = 256  # column renames remembered per table
CAPTURE_POLL_S = 0.02  # polling interval for writes to an adopted database
SMALLEST_ID_BLOCK = 16  # the lowest `id_block` that adoption accepts in place of ID_BLOCK
ID_BLOCK = 1 << 20  # integer keys that a device takes at a time in an adopted table
CAPTURE_RETRY_S = 2.0  # the database is queried this often even if its files look unchanged
PROFILE_BYTES = 64 * KIB  # an application profile, which travels in a table definition
SCHEMA_POLL_S = 2.0  # maximum time for an idle node to notice a schema change
ERASURE_WAIT_MS = 100  # the writer's wait for readers on each retry of truncating the WAL
ERASURE_RETRY_S = 60.0  # delay before retrying a failed rewrite of the database file
SCHEMA_DRIFT_MS = 24 * 3_600_000  # how long a column is ignored before a notice is recorded (SSP/1 §13.6)
CHANGES_KEPT = 100_000  # change feed entries kept; a subscriber further behind must reread the rows
ANCESTRY_BYTES = 64 * KIB  # the cell in which an event says what it replaces
ANCESTRY_RANGES = 1_024  # of one author, in one column of that cell
PAUSES_PER_SITE = 64  # published times in which a device's store may have been set back
IDLE_PAUSE_MS = 3_600_000  # time without a write that counts as such a pause even without a restart
HEADS_PER_ROW = 1_000  # losing writes tracked in one row
CONFLICTS = 10_000  # conflicts kept that are closed, or do not follow from ancestry
CONFLICTS_PER_SITE = 1_000  # of those per peer, so that one member cannot fill the conflict store
CONFLICT_VALUE_BYTES = 4 * KIB  # largest value copied to the conflict store; larger ones stay only in the log
CONFLICT_LIST_BYTES = 8 * MIB  # keys and values in one conflict listing
REQUESTS_PER_PEER = 64  # unanswered requests kept for one peer
REPORT_BYTES = 768 * 1024  # one progress report; a node stores one per member
REPORT_GROUPS = 4096  # groups in one progress report
REPORT_RECORDS = 4096  # membership records in one progress report
REPORT_SITES = 1024  # members whose progress is exchanged on one connection; bounds invented sites
REPORT_QUEUE_BYTES = 8 * MIB  # one peer's reports that await verification; bounds a flood
REPORT_BURST = 10  # reports that a node may sign in quick succession
REPORT_INTERVAL_MS = 5_000  # time between reports after such a burst
REPORTED_GROUPS_PER_PEER = 16_384  # watermarks remembered per peer; bounds invented groups

# --- Transport.
LIVE_CONNECTIONS = 64  # authenticated connections
HANDSHAKE_CONNECTIONS = 64  # pending handshakes, counted separately so that non-members cannot displace members
HANDSHAKES_PER_ADDRESS = 16  # pending handshakes from one IP address
RETRY_THRESHOLD = 16  # pending handshakes at which new connections must first answer a Retry
HANDSHAKE_S = 10.0  # timeout from the first datagram to authentication
KEEP_ALIVE_S = 15.0  # time between PINGs on an idle connection
SILENCE_S = 45.0  # idle timeout of a connection
DUPLICATE_PING_S = 2.0  # PING timeout for the older of two duplicate connections
LINK_ANSWER_S = 1.0  # probe timeout when another path is discovered; that path is then dialed too
LINK_SILENT_S = 3.0  # time without acknowledgements after which a connection is probed anyway
LINK_MOVE_S = 1.0  # minimum time between reported address changes of a connection; damps a hopping peer
LINK_PROBE_S = 1.0  # minimum time between probes; damps a flood of announcements
HANDSHAKE_BYTES = 64 * KIB  # received before authentication
INTRODUCE_S = 3.0  # time for an unknown site to introduce itself (protocol §7)
PAIRING_S = 30.0  # lifetime of a pairing connection; a joiner still awaiting approval reconnects
LINK_WINDOW_BYTES = 2 * MIB  # receive window per peer, including gaps; bounds buffer memory
PEER_STREAMS = 8  # streams of each kind that a peer may have open; the dialer's control stream is one of them
SIDE_STREAM_WINDOW_BYTES = 512 * KIB  # receive window per side stream, at first and on a short path
LARGEST_SIDE_STREAM_WINDOW_BYTES = 8 * MIB  # the same on a long path, and the send buffer; bounds buffer memory
CONTROL_UNACKNOWLEDGED_BYTES = 8 * MIB  # control data that a peer may leave unread before it is disconnected
DATAGRAM_BYTES = 1200  # UDP payload that every path must carry (RFC 9000 §14)
LARGEST_DATAGRAM_BYTES = 8952  # largest UDP payload to probe for: jumbo frames and loopback, minus IPv6 and UDP headers
TUNNEL_DATAGRAM_BYTES = 1350  # largest datagram accepted from a Hyperswarm tunnel
PROBATION_TUNNELS = 32  # Hyperswarm tunnels through which no member has authenticated; the oldest is closed
PROBATION_S = 30.0  # lifetime of such a tunnel
ANSWERED_ADDRESSES = 1024  # peers whose local source address is remembered; the kernel picks it for the rest
NOTICE_INTERVAL_S = 60.0  # time between notices of one kind about one peer
NOTICE_SUBJECTS = 256  # distinct peers in the endpoint's notices; the rest share one entry

# --- Bundles.
BUNDLE_CURSORS = 1024  # epoch cursors that one bundle continues from
BUNDLES_KEPT = 64  # bundles before the acknowledged one that are remembered, since replies can arrive out of order
BUNDLE_SCHEMA_BYTES = 64 * MIB  # frames with schema records in one bundle; they wait in memory for their signers
BUNDLE_WATERMARKS = 4096  # groups per watermark frame; well within the frame limit

# --- Pairing and discovery.
NEARBY_CONFIRM_S = 60.0  # time for users to compare the six digits (protocol §10)
NEARBY_TTL_MS = 2 * 60_000  # default duration of nearby pairing mode
NEARBY_LONGEST_MS = 15 * 60_000  # its maximum duration
CONFIRM_HOLD_S = 15.0  # how long a connection stays open awaiting approval; the joiner then reconnects
IROH_DIRECT_ADDRESSES = 8  # IP addresses per iroh address
IROH_RECORDS = 256  # iroh records per frame; one for each member
BOOTSTRAP_NODES = 16  # entries in the setting `hyperswarm_bootstrap`
IROH_RELAYS = 16  # entries in the setting `iroh_relays`
RELAY_URL_CHARS = 200  # length of a relay URL; keeps invites and records small
INVITE_TRIES = 5  # wrong proofs that one invite survives
INVITE_TTL_MS = 15 * 60_000  # default invite lifetime
OPEN_INVITES = 64  # unconsumed invites of one node
UNKNOWN_INVITES_PER_MINUTE = 30  # attempts with an unknown invite id that are answered, from all sources
ADDRESSES_PER_SITE = 16  # addresses kept and tried for one site
HOSTS_PER_ANNOUNCEMENT = 64  # announced addresses searched for the nearest ones; the rest are ignored
SEEN_SITES = 256  # non-member announcements shown; bounds a spoofed flood
REFUSED_ANNOUNCEMENTS = 64  # rejected announcements kept for display with their reasons
ANNOUNCEMENTS_PER_SITE = 4  # announcements kept per site; bounds replays of a member's attestation
RESOLVES_AT_ONCE = 64  # concurrent mDNS lookups; bounds a flood of invented names
MULTICAST_INTERFACES = 16  # interfaces joined; Linux allows a socket 20 groups, many container bridges exceed that
ADDRESS_CHARS = 320  # an address as text: a 253-character name, a scope, brackets and a port
DEFAULT_PORT = 4747  # UDP port, if it is free when the node is created
TRUSTED_SSIDS = 64  # Wi-Fi names in the settings
SSID_BYTES = 32  # one Wi-Fi name (IEEE 802.11)
TOOL_S = 3.0  # timeout of a platform command; only discovery waits for it
TOOL_BYTES = 256 * KIB  # its output; anyone in radio range can lengthen a list of networks
WIFI_POLL_S = 2.0  # polling interval for the current Wi-Fi network while no address changes

# Merge rules. Edits past one of these limits are a conflict.
MERGE_CHARACTERS = 8 * MIB  # per version of a value
MERGE_STEPS = 2_000_000  # lines and words visited in one text merge, which keeps it under a second
MERGE_JSON_ITEMS = 100_000  # commas and opening brackets per version of a value

INLINE_MERGE_CHARACTERS = 32 * KIB  # a longer value is merged off the writer thread
