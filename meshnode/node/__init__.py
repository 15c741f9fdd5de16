"""The `Node` and `BlockingNode` classes that applications embed."""

import sys

from meshnode.node.aliases import AliasImporter

sys.meta_path.append(AliasImporter())
