"""QR codes as inline SVG."""

from markupsafe import Markup


def qr_of(text: str) -> Markup:
    """Encode an invite in upper case, which is equivalent (protocol §10) and a third smaller."""
    import segno  # takes 15 ms, and most pages do not need it

    code = segno.make(text.upper(), error="l", micro=False)
    return Markup(code.svg_inline(omitsize=True, light="white"))  # noqa: S704 - only a drawing, without the text
