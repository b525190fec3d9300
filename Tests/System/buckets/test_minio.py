"""Four nodes and the indexer with MinIO, which keeps the checksums of boto3's uploads."""

import pytest
from models.support import expect_files

from .scene import READER

pytestmark = pytest.mark.long


def test_default_upload(scene):
    files = scene.put(scene.model(20))
    expect_files(scene.node.mount(scene.reference, **READER), files)
