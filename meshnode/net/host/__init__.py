"""The network interfaces, addresses and Wi-Fi networks of this machine."""
