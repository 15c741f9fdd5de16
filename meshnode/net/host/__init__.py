"""The network interfaces, addresses and Wi-Fi networks of this machine.

`adapters` reads what `interfaces` selects from. `wifi_guard` applies `wifi_policy` to what a platform's module reports.
"""
