"""State and checks shared by all engine jobs.

`context` has the transactions, `writer_state` what is kept between them, and `environment` the clock and randomness.
"""
