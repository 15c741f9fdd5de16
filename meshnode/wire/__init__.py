"""Pure encoding and validation of the frames that peers exchange.

`frames.py` declares and encodes the frames, and the `*_decoder.py` modules validate a peer's.

A *stream* is the numbered frames of one *epoch*. A frame is *staged* (stored) before it is sent, and *settled* by its
ack, which gives its number and digest. *Genesis* is the start of the log.
"""
