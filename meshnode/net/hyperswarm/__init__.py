"""The Hyperswarm transport: ordinary QUIC connections inside tunnels between devices behind NAT (protocol §7.8).

The *forwarder* is a Node.js child process that finds peers by a *topic* in a DHT and punches through NATs. A *tunnel*
is one of its Hyperswarm connections, which carries datagrams. Anyone may open one, so it grants nothing.
"""
