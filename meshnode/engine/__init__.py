"""The ingest pipeline (SSP/1 §12), through which every local and remote event reaches the store."""
