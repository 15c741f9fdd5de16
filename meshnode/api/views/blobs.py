"""Views of attachments and the blob store."""

from meshnode.api.views.common import View
from meshnode.model.blobs import Attachment


class AttachmentProgress(View, frozen=True, kw_only=True):
    """The progress of adding, downloading or saving an attachment."""

    phase: str  # "storing", "downloading" or "writing"
    bytes: int  # done so far
    size: int  # 0 while the size of a stream is unknown
    attachment: Attachment | None = None  # set on the last item
