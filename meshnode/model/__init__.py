"""Pure SSP/1 data types: sites, clocks, events, records, membership and scopes."""
