"""Infrastructure shared by all features: storage threads, the engine and signature verification workers."""
