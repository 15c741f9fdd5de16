"""The blob store: the content of large values and attachments, and the events that refer to it (profile §24)."""
