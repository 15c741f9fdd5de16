"""The blob store: the content of large values and attachments, and the events that refer to it (protocol §24).

An event *waits* while the content of one of its large values is missing: it is logged, but not merged into its row. The
row is *due* when merging should be tried again.

Setting `tx.blobs_touched` has the node work out again, after the commit, which blobs to download and to serve.
"""
