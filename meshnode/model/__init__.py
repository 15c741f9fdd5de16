"""Pure SSP/1 data types: sites, clocks, events, records, membership and scopes.

The packages above this one use its terms without defining them again:

- A *site* is a device's identity. To *vouch* is to sign the record that makes a site a member.
- A *reading* is a value of the hybrid logical clock (HLC) as one integer. An event's *rank* is its clock, site id and
  event id as bytes, and the highest rank wins a cell.
- A *group* is one author's events in one table. A table's *horizon* is the clock below which it accepts no events.
- A *watermark* is the clock up to which none of a group's events is missing.
- The *replay budget* is the age beyond which a raw table's events no longer replicate.
- A *changeset* is the events of one transaction, which recognize each other by a *mark* in their clocks.
- A write *includes* the earlier writes that its author had seen. An event's *ancestry* says which, in one *claim* per
  column.
- A *blob* is the content of a large value or an attachment. Its *address* is its hash and size.
- A *token* is a hidden last key column that tells apart rows to which two devices gave the same id. A *plain* key is
  the application's key without it.
- A *void* record cancels what its signer dated while its clock was ahead.
- An *attestation* is a record in which a site signs its port and its *boot id*, which is random for each run.
"""
