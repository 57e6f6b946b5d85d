"""``pyboinc sign``: shows the contents of a slave's archive and signs it with the private key.

A slave is the user's code for a job.  Volunteers run its archive only if it is signed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

import click

from pyboinc import config, disk
from pyboinc.app import signing
from pyboinc.app.archive_inspection import program_in
from pyboinc.app.versions import slave_half
from pyboinc.cli.keygen import PRIVATE_KEY_FILE, passphrase_flag, read_passphrase
from pyboinc.cli.options import confirm, echo
from pyboinc.errors import ConfigurationError, RejectedArchive
from pyboinc.jobdir import JobDirectory, check_archive
from pyboinc.master.changes_since_run import find_relevant_slave_changes
from pyboinc.printed import printable, printable_line
from pyboinc.slave.archive import MAX_SIGNED_BYTES, key_id, open_archive
from pyboinc.slave.calls import LIBRARY_DIRECTORY, SUMMARY_FILE


@dataclass(frozen=True)
class SignableArchive:
    """An archive to sign; *slave* names the program in it that hosts will run."""

    path: Path
    data: bytes
    slave: str

    @property
    def signed_path(self) -> Path:
        """The path of the signed archive."""
        return self.path.with_suffix(".signed")

    def is_signed(self, public_key: str) -> bool:
        """Return whether a signed copy already exists for this key, content and program."""
        try:
            fields, zipped = open_archive(
                disk.read_bounded(self.signed_path, MAX_SIGNED_BYTES), public_key
            )
        except (FileNotFoundError, RejectedArchive):
            return False
        return fields["slave"] == self.slave and zipped == self.data

    def contents(self) -> Iterator[str]:
        """Yield a line for each file, with its size, digest and name.

        Files identical to the installed PyBOINC are summarised in one line.  An executor's archive
        starts with a summary of what is shipped with its function.
        """
        library_files = {
            f"{LIBRARY_DIRECTORY}/{name}": data for name, data in slave_half.source_files().items()
        }
        with ZipFile(BytesIO(self.data)) as members:
            if SUMMARY_FILE in members.namelist():
                yield from printable(members.read(SUMMARY_FILE).decode()).splitlines()
            files = {member.filename: members.read(member) for member in members.infolist()}
        unchanged = 0
        for name, data in files.items():
            if data == library_files.get(name):
                unchanged += 1
            elif not name.endswith("/"):
                digest = sha256(data).hexdigest()
                yield f"  {len(data):>10,} {digest[:16]} {printable_line(name)}"
        if unchanged:
            yield f"  and {unchanged} files of PyBOINC, as they are here"


@click.command(short_help="Sign a slave's code, so that volunteers run it.")
@click.argument(
    "places", nargs=-1, metavar="[DIR|ARCHIVE.zip]...", type=click.Path(exists=True, path_type=Path)
)
@click.option(
    "--key",
    "key_file",
    metavar="FILE",
    type=click.Path(path_type=Path),
    help="The private key, from pyboinc keygen; else the setting signing_key.",
)
@click.option(
    "--slave",
    metavar="PROGRAM",
    default="",
    help="The program in an ARCHIVE, if it has several; a job directory knows it.",
)
@click.option("--yes", is_flag=True, help="Do not ask.")
@passphrase_flag
def command(
    places: Sequence[Path],
    key_file: Path | None,
    slave: str,
    yes: bool,
    passphrase_file: Path | None,
) -> None:
    """Sign the archives that the batch in DIR waits for, or each ARCHIVE.zip.

    What is to be signed is shown first.  The key may lie on a computer without a network: take
    .pyboinc/bundles/*.zip of the job directory there, sign them, and bring the .signed
    files back to where the .zip files are.
    """
    places = places or [Path()]
    first_directory = places[0] if places[0].is_dir() else places[0].parent
    key_file = key_file or config.load(first_directory).signing_key
    if key_file is None:
        raise ConfigurationError(f"which key is to sign? --key FILE (as in {PRIVATE_KEY_FILE})")
    passphrase = ""
    if signing.is_encrypted(key_file):
        passphrase = read_passphrase(passphrase_file, str(key_file))
    key = signing.load(key_file, passphrase)
    public_key = signing.public_key(key)
    for place in places:
        for archive in _archives_in(place, slave):
            if archive.is_signed(public_key):
                echo(f"{archive.path} is signed already.")
                continue
            _print_contents(archive, key_id(public_key))
            if not yes:
                confirm(
                    "Sign it?",
                    message_after_no="Nothing more was signed.",
                    advice_for_scripts="to sign it: the same command with --yes",
                )
            signed = signing.sign_archive(archive.data, archive.slave, key)
            disk.publish(archive.signed_path, signed)
            echo(f"Signed: {archive.signed_path}")


def _print_contents(archive: SignableArchive, key: str) -> None:
    """Print the archive's contents, so that the user can decide whether to sign it."""
    digest, slave = sha256(archive.data).hexdigest(), printable_line(archive.slave)
    echo(f"{archive.path}\n  runs {slave}; {len(archive.data):,} bytes, sha256 {digest}")
    for line in archive.contents():
        echo(line)
    echo(f"  to be signed by the key {key}, and then to be run on volunteers' computers")


def _archives_in(place: Path, slave: str) -> Iterator[SignableArchive]:
    """Yield the archives to sign in *place*, which is a job directory or a single archive."""
    if place.is_file():
        data = disk.read_bounded(place, MAX_SIGNED_BYTES)
        yield SignableArchive(place, data, program_in(data, slave))
        return
    directory = JobDirectory(place.absolute(), read_only=True)
    try:
        directory.load()
        if not directory.spool.archives:
            raise ConfigurationError(
                f"no calls are made in {directory.path} yet, so there is nothing to sign; start "
                "the master once: it says what it waits for"
            )
        current = {
            (program, directory.run_record.archive_to_run(digest))
            for program, digests in directory.spool.archives.items()
            for digest in digests
        }
        for program, digest in sorted(current):
            path = directory.bundle_path(digest)
            check_archive(path, digest)
            data = disk.read_bounded(path, MAX_SIGNED_BYTES)
            yield SignableArchive(path, data, program_in(data, program))
        if changes := find_relevant_slave_changes(directory):
            echo(
                f"Not signed is what was changed since ({'; '.join(sorted(changes))}): start the "
                "master, which asks what is to become of the earlier results, and sign again."
            )
    finally:
        directory.close()
