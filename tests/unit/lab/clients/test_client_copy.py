"""Makes a copy of BOINC's client from a mirror, whose packages have invented contents."""

from __future__ import annotations

import io
import lzma
import tarfile
from hashlib import sha256

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.lab.clients.client_copy import copy_for
from pyboinc.lab.clients.debian_packages import SUITE

LOADER = "ld-linux-aarch64.so.1"
PROGRAM = f"\0/lib/{LOADER}\0libnet.so.4\0".encode()
PACKAGES = {
    "boinc-client": (
        "python3:any, libnet4 (>= 1) | libother, libvirtual",
        {"usr/bin/boinc": PROGRAM, "usr/bin/boinccmd": PROGRAM, "etc/boinc.conf": b""},
    ),
    "libnet4": (
        "libc6",
        {"usr/lib/arm/libnet.so.4.8": b"\0libc.so.6\0", "usr/lib/arm/libnet.so.4": "libnet.so.4.8"},
    ),
    "libc6": (
        "libnet4",
        {f"lib/arm/{name}": b"" for name in (LOADER, "libc.so.6", "libdl.so.2", "libunused.so.1")},
    ),
}
INDEX = "main/binary-arm64/Packages.xz"


def debian_package(files):
    """A text among *files* is the target of a link."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"./{name}")
            if isinstance(content, str):
                member.type = tarfile.SYMTYPE
                member.linkname = content
                content = b""
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    members = {"debian-binary": b"2.0", "data.tar.gz": packed.getvalue()}
    return b"!<arch>\n" + b"".join(
        f"{name:48}{len(data):<10}`\n".encode() + data + b"\n" * (len(data) % 2)
        for name, data in members.items()
    )


@pytest.fixture
def mirror(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PATH", "")
    suite = tmp_path / "dists" / SUITE
    (suite / INDEX).parent.mkdir(parents=True)
    entries = []
    for name, (depends, files) in PACKAGES.items():
        data = debian_package(files)
        (tmp_path / f"{name}.deb").write_bytes(data)
        digest = sha256(data).hexdigest()
        entries.append(
            f"Package: {name}\nDepends: {depends}\nFilename: {name}.deb\nSHA256: {digest}"
        )
    index = lzma.compress("\n\n".join(entries).encode(), preset=0)
    (suite / INDEX).write_bytes(index)
    (suite / "Release").write_text(f"SHA256:\n {sha256(index).hexdigest()} 7 {INDEX}\n")
    return tmp_path


def test_copy_has_the_programs_their_libraries_and_their_own_loader(mirror):
    copy = copy_for("aarch64", f"{mirror.as_uri()}/")
    with tarfile.open(fileobj=io.BytesIO(copy.data)) as archive:
        libraries = [f"pyboinc-libraries/lib{name}" for name in ("c.so.6", "dl.so.2", "net.so.4")]
        assert sorted(archive.getnames()) == ["boinc", "boinccmd", "loader", *libraries]
        program = archive.extractfile("boinc").read()
    assert program.startswith(b"\0loader\0") and len(program) == len(PROGRAM)
    assert copy_for("aarch64", "file:///nowhere/") == copy, "it is fetched once"


@pytest.mark.parametrize("name", ["libc6.deb", f"dists/{SUITE}/{INDEX}"])
def test_file_of_a_mirror_with_another_digest_is_refused(mirror, name):
    with open(mirror / name, "ab") as file:
        file.write(b"\0")
    with pytest.raises(ConfigurationError, match="does not have the SHA-256"):
        copy_for("aarch64", f"{mirror.as_uri()}/")


@pytest.mark.parametrize(
    ("machine", "folder", "text"),
    [("x86_64", "", "has no main/binary-amd64"), ("aarch64", "other/", "cannot be fetched")],
)
def test_unusable_mirror_is_named_with_the_flag_for_another(mirror, machine, folder, text):
    with pytest.raises(ConfigurationError, match=f"{text}.*--debian-mirror"):
        copy_for(machine, f"{mirror.as_uri()}/{folder}")
