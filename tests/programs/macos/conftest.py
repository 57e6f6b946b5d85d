from pathlib import Path

import pytest


@pytest.fixture
def tmp_path(on_disk: Path) -> Path:
    """A directory outside ``/dev/shm``, which the imitation of a Mac hides."""
    return on_disk.resolve()
