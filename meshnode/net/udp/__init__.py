"""The UDP socket underneath QUIC."""
