"""What all features run on: storage threads, the engine and signature verification workers."""
