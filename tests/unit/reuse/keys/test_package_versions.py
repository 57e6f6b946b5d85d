"""Tests the hash with which cached results identify the installed packages that they used."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyboinc.reuse.keys.package_versions import hash_of_package

RECORD = """\
sample_package/__init__.py,sha256=47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU,0
sample_package-1.0.dist-info/METADATA,sha256=LXEWQrcmsEQBYnyp-6wy9chTD7GQPMTbAiWHF5IaSIE,1
sample_package-1.0.dist-info/INSTALLER,{installer},2
"""


@pytest.mark.parametrize("installer", ["pip", "uv"])
def test_portable_hash_is_the_same_as_in_earlier_releases(
    installer: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the hash changed, upgrading PyBOINC would invalidate the cached results of all pools.

    A *portable* hash does not depend on the installer.  It is computed from RECORD, the file in
    which an installer lists a package's files.
    """
    (tmp_path / "sample_package").mkdir()
    (tmp_path / "sample_package/__init__.py").touch()
    (tmp_path / "sample_package-1.0.dist-info").mkdir()
    record = tmp_path / "sample_package-1.0.dist-info/RECORD"
    record.write_text(RECORD.format(installer=installer))
    monkeypatch.syspath_prepend(tmp_path)
    package_hash = hash_of_package("sample_package", portable=True)
    assert package_hash.hex() == "a7a38cff0d72187e208e6bf55a69b18a"
