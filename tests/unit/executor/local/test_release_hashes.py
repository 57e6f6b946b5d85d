"""Which hash stands for PyBOINC in a job directory.  ``tests/compat`` has real ones of releases."""

from __future__ import annotations

import os

import numpy  # noqa: F401  # a package whose saved hash is not PyBOINC's

from pyboinc.executor.local.release_hashes import release_hash
from pyboinc.reuse.keys.object_keys import OWN_HASH, OWN_PART, Dependencies
from pyboinc.reuse.keys.package_versions import hash_of_package
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.calls import FUNCTION_VERSION_FILE


def function(code, own_hash=OWN_HASH):
    dependencies = Dependencies()
    dependencies.keys = {"code": code, OWN_PART: own_hash}
    return dependencies


def store(path, data, age):
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(data)
    os.utime(path, (1000 - age, 1000 - age))


def test_new_directory_has_the_hash_of_any_release(tmp_path):
    assert release_hash(tmp_path, function(b"f")) == OWN_HASH


def test_each_function_keeps_the_hash_of_the_release_that_has_stored_it(tmp_path):
    for age, (code, own_hash) in enumerate([(b"g", b"newer"), (b"f", b"older")]):
        version = f"{function(code, own_hash).key().hex()} 0\n{OWN_PART} {own_hash.hex()}\n"
        data = uncompressed_zip({FUNCTION_VERSION_FILE: version.encode()})
        store(tmp_path / f"bundles/{age}.zip", data, age)
    store(tmp_path / "bundles/of a master.zip", uncompressed_zip({"slave.py": b""}), 0)
    hashes = [release_hash(tmp_path, function(code)) for code in (b"f", b"g", b"new")]
    assert hashes == [b"older", b"newer", b"newer"]


def test_hash_that_only_arguments_have_used_is_found_and_kept(tmp_path):
    of_numpy = hash_of_package("numpy", portable=True).hex()
    store(tmp_path / f"parts/package-{of_numpy}", b"of numpy", age=0)
    store(tmp_path / "parts/package-1a2b", b"own", age=1)
    assert release_hash(tmp_path, function(b"argument")) == b"own"
    store(tmp_path / "parts/package-3c4d", b"of a removed package", age=0)
    assert release_hash(tmp_path, function(b"argument")) == b"own"
