"""State and checks shared by all engine jobs."""
