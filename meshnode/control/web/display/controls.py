"""What the dashboard has in place of a command, a flag, a Python call or a setting's name."""

from typing import Final, NamedTuple


class Control(NamedTuple):
    label: str  # as a page shows it
    url: str = ""  # empty for a field of the form that a message is about


_DATABASES: Final = Control("Databases", "/databases")
_DEVICES: Final = Control("Devices", "/members")
_SETTINGS: Final = Control("All settings", "/settings/all")
_JOIN: Final = Control("Join a mesh", "/join")

PAGES: Final = {  # by the first words of the command that each replaces
    **dict.fromkeys(("adopt", "release"), _DATABASES),
    **dict.fromkeys(("members", "invite", "role", "retire", "vouch"), _DEVICES),
    **dict.fromkeys(("join", "pair"), _JOIN),
    **dict.fromkeys(("config show", "config set"), _SETTINGS),
    "status": Control("Overview", "/"),
    "history": Control("Activity", "/activity"),
    "nearby --open": _DEVICES,
    "conflicts": Control("Conflicts", "/conflicts"),
    "table list": Control("Tables", "/tables"),
    "notices": Control("Notices", "/notices"),
    "request-sync": Control("Connections", "/connections"),
    "doctor": Control("Doctor", "/doctor"),
}

REPLACEMENTS: Final = {  # by the whole code
    "id_block": Control("Keep ids small"),
    "set_online(True)": Control("Resume syncing", "/#pause"),
    "meshnode nearby --open": Control("Start pairing"),
}

FIELDS: Final = {  # by flag, with its value if the page offers each value as a choice
    "--whole": "Sync the whole file",
    "--rows": "Rows",
    "--with": "Related files",
    "--profile": "Profile",
    "--local": "Tables to keep local",
    "--schema": "Schema name",
    "--id-block 1024": "Keep ids small",
    "--root": "This device's folder",
    "--reference": "Which table does each column refer to?",
    "--existing replace": "New",
    "--existing copy": "A copy of another device's database",
    "--existing merge": "A separate database that was in use",
    "--existing edited": "The same database, edited since it last synced",
    "--missing restore": "Put them back",
    "--missing delete": "Delete them on every device",
    "--save": "Save as a file…",
    "--leave-members": "Leave the other devices behind",
    "--and-whom-it-let-in": "Retire it and the devices it added",
}
IMPLIED_FLAGS: Final = ("--merge",)  # a page always does what these ask for

SETTING_LABELS: Final = {
    "name": "Device name",
    "port": "UDP port",
    "listen": "Address to listen on",
    "database": "The node's database",
    "enabled": "Connect to other devices",
    "peers": "Addresses to dial",
    "transports": "Ways to connect",
    "hyperswarm_bootstrap": "Hyperswarm bootstrap nodes",
    "iroh_relays": "Relays for iroh",
    "iroh_relay_token_file": "Token file for iroh relays",
    "iroh_discovery": "Find devices through iroh",
    "mdns_enabled": "Find devices on the local network",
    "allow_interfaces": "Allowed interfaces",
    "deny_interfaces": "Excluded interfaces",
    "announce_on_untrusted_wifi": "Find devices on any Wi-Fi network",
    "trusted_ssids": "Trusted Wi-Fi networks",
    "announce_on_unknown_networks": "Find devices on unknown networks",
    "announce_on_wired_networks": "Find devices on wired networks",
    "max_links": "Connection limit",
    "metrics_port": "Metrics port",
    "dashboard_port": "Dashboard port",
    "scope": "Tables to sync",
    "auto_create_tables": "Create other devices' tables",
    "replicate_raw_ingress": "Sync raw tables",
    "replay_budget_days": "Days of raw changes",
    "blob_quota_mib": "Space for large values",
    "attachments_on_demand": "Attachments on demand",
    "history_days": "Days of history",
    "fetch_history": "Fetch history",
    "sync_folder": "Sync folder",
    "desktop_notifications": "Desktop notifications",
}


def page_for(command: str) -> Control | None:
    """Return the page that replaces a command, which is given without the program's name."""
    words = command.split()
    return PAGES.get(" ".join(words[:2])) or PAGES.get(" ".join(words[:1]))


def setting_control(name: str) -> Control | None:
    label = SETTING_LABELS.get(name)
    return Control(label, f"{_SETTINGS.url}#setting-{name}") if label else None


def fields_for(flags: str) -> list[Control] | None:
    """Return the fields that replace these flags and their values, or None if the dashboard lacks one of them."""
    fields = []
    for option in f" {flags}".split(" --")[1:]:
        flag, _, value = f"--{option}".partition(" ")
        if choice := FIELDS.get(f"--{option}"):
            fields.append(Control(choice))
        elif label := FIELDS.get(flag):
            is_placeholder = value.isupper() or not value
            fields.append(Control(label if is_placeholder else f"{label}: {value}"))
        elif flag not in IMPLIED_FLAGS:
            return None
    return fields
