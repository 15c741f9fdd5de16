"""Result types of `discover`: interfaces, announcements and dial states (protocol §11)."""

from meshnode.api.views.common import View


class InterfaceView(View, frozen=True, kw_only=True):
    """One network interface of this device."""

    name: str
    used: bool  # for announcing and browsing
    reason: str = ""  # why it is unused
    up: bool = True
    addresses: tuple[str, ...] = ()


class AnnouncementView(View, frozen=True, kw_only=True):
    """An mDNS announcement. Its contents are unauthenticated unless it is verified.

    `standing` is `verified`, `own`, `unknown-site`, `other-mesh`, `no-attestation`, `wrong-port`, `bad-attestation` or
    `malformed`.
    """

    instance: str
    standing: str  # `verified`, or why the announcement is not used
    reason: str = ""
    site: str = ""
    short: str = ""
    mesh_tag: str = ""
    addresses: tuple[str, ...] = ()  # with the port


class PassedOverView(View, frozen=True, kw_only=True):
    """An address that is skipped because a different site answered there."""

    address: str
    site: str
    short: str


class DialView(View, frozen=True, kw_only=True):
    """The state of connection attempts to a member or address.

    `state` is a keyword, such as `linked`, `dialing`, `waiting`, `no-address` or `max-links`, and `why` explains it.
    """

    state: str
    why: str
    in_s: float | None = None  # seconds until the next attempt, if one is scheduled
    failures: int = 0
    error: str = ""  # why the last attempt failed or the last connection closed
    addresses: tuple[str, ...] = ()  # in dialing order
    passed_over: tuple[PassedOverView, ...] = ()


class FoundMemberView(View, frozen=True, kw_only=True):
    """Another member, with its announcements and dial state."""

    site: str
    short: str
    name: str
    retired: bool
    linked: bool
    seen: tuple[AnnouncementView, ...]
    dial: DialView


class PeerAddressView(View, frozen=True, kw_only=True):
    """An address from the `peers` setting."""

    address: str
    site: str = ""  # the site that answered there
    short: str = ""
    dial: DialView


class DiscoverView(View, frozen=True, kw_only=True):
    """This device's network interfaces and the devices found on them."""

    running: bool
    discovery: str  # as in `Status.discovery`
    interfaces: tuple[InterfaceView, ...] = ()
    members: tuple[FoundMemberView, ...] = ()
    peers: tuple[PeerAddressView, ...] = ()
    strangers: tuple[AnnouncementView, ...] = ()  # announcements not verified as a member's
    own: tuple[AnnouncementView, ...] = ()  # this device's own announcements, once received
    deaf: str = ""  # why announcements cannot be received, if that is the case
    notes: tuple[str, ...] = ()  # remarks about the settings
