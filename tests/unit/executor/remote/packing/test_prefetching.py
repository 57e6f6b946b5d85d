"""Which small files are too private to be sent before a call asks for them."""

from __future__ import annotations

import gzip

import pytest

from pyboinc.executor.remote.packing.prefetching import is_hidden_from_others, may_be_private


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("api-key.txt", b"1"),
        ("myApiKey", b"1"),
        ("secrets/db.txt", b"1"),
        ("pgpass.conf", b"1"),
        ("cookies.txt", b"1"),
        ("db_pw.txt", b"1"),
        ("explore.ipynb", b"{}"),
        ("explore.json", b'{"cells": [{"cell_type": "code"}]}'),
        ("kaggle.json", b'{"username": "ann", "key": "1"}'),
        ("db.yaml", b"pass: swordfish"),
        ("db.ini", "Password=swordfish".encode("utf-16")),
        ("db.txt", b"# comment\ndb.example.org:5432:stars:ann:swordfish"),
        ("remotes.txt", b"https://ann@example.org/"),
        ("service.txt", b"7d1f0c9ab34e56f78901ab23cd45ef67\n"),
        ("service.txt", b"123e4567-e89b-12d3-a456-426614174000"),
        ("notes.gz", gzip.compress(b"1", mtime=0)),
    ],
)
def test_faint_sign_of_a_secret_is_enough(name, content):
    assert may_be_private(name, content)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("data/table.csv", b"x,y\n1.2345678901234567890123e+00,2\n"),
        ("mesh.inp", b"# author: Ann\nspin = 2\nbypass = no\n"),
        ("gene.fa", b">gene1\n" + b"ACGT" * 100),
        ("solve.sh", b'#!/bin/sh\nexec solver "$1"\n'),
    ],
)
def test_ordinary_input_is_not_private(name, content):
    assert not may_be_private(name, content)


@pytest.mark.parametrize(
    ("directory_mode", "file_mode", "is_hidden"),
    [(0o755, 0o644, False), (0o755, 0o600, True), (0o755, 0o640, True), (0o700, 0o644, True)],
)
def test_mode_hides_a_file_unless_it_is_the_job_directorys(
    tmp_path, directory_mode, file_mode, is_hidden
):
    path = tmp_path / "data/table.csv"
    path.parent.mkdir()
    path.touch()
    (tmp_path / "link").symlink_to(path)
    for each, mode in (tmp_path, 0o700), (path.parent, directory_mode), (path, file_mode):
        each.chmod(mode)
    for each in path, tmp_path / "link":
        assert is_hidden_from_others(str(each), str(tmp_path.resolve())) == is_hidden
