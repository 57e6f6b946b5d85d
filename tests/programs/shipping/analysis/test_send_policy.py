"""Tests that only requested files are sent to hosts, and never a key or password by accident.

A *secret* is a file whose name suggests one, such as ``.env`` or ``credentials.json``.  A private
key is recognized by its content.  ``include`` is the setting that lists the files to send.
"""

from __future__ import annotations

from fnmatch import fnmatch
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from hypothesis import given, settings
from hypothesis import strategies as st

from pyboinc.errors import ConfigurationError
from pyboinc.server.scheduler.files.keys import load_or_make_key, to_hex_lines
from pyboinc.shipping.analysis.private_keys import has_private_key
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.packing import PackedArchive, pack

SLAVE = "from pyboinc import pyboinc_return_output\n{text}\npyboinc_return_output(1)\n"
KEY = f"-----BEGIN OPENSSH PRIVATE KEY-----\n{'b3BlbnNz' * 8}\n"
MASTER = "import pyboinc\npyboinc.pyboinc_master(lambda: print('the master begins'), print)\n"

FILES = {
    "data/table.csv": "1",
    "data/tokens.txt": "a vocabulary",
    "data/ca.pem": "a certificate",
    "data/.params": "hidden",
    "data/.cache/model": "hidden",
    "data/notes.txt": KEY,
    "data/credentials.json": "{}",
    ".env": "PASSWORD=x",
    ".git/config": "",
    ".git/HEAD": "",
    ".ipynb_checkpoints/a-checkpoint.csv": "",
    "id_rsa": KEY,
    "Icon\r": "",
    "app_master.py": MASTER,
    "plot.py": "",
}


@pytest.fixture
def job_directory(tmp_path: Path) -> Path:
    """A job directory in which ordinary data is mixed with hidden files, secrets and keys."""
    for name, text in FILES.items():
        write_file(tmp_path / name, text)
    return tmp_path


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def pack_slave(job_directory: Path, *include: str, text: str = "") -> PackedArchive:
    """Pack a slave that contains the source *text*, with the patterns *include*."""
    (job_directory / "app_slave.py").write_text(SLAVE.format(text=text))
    return pack(job_directory, "app_slave.py", include)


def files_sent(job_directory: Path, *include: str, text: str = "") -> list[str]:
    """Return the names of the files that :func:`pack_slave` packs besides the slave itself."""
    return [
        name
        for name in pack_slave(job_directory, *include, text=text).members
        if name != "app_slave.py"
    ]


PUBLIC_DATA_FILES = ["data/ca.pem", "data/table.csv", "data/tokens.txt"]


@pytest.mark.parametrize("pattern", ["*", "**/*", "**", "."])
def test_wildcard_include_sends_no_private_files(job_directory: Path, pattern: str) -> None:
    assert files_sent(job_directory, pattern) == [*PUBLIC_DATA_FILES, "plot.py"]


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("data", PUBLIC_DATA_FILES),
        ("data/*", PUBLIC_DATA_FILES),
        (".*", []),
        (".git", []),
        (".git/*", []),
        ("data/.cache", ["data/.cache/model"]),
        ("data/.cache/*", ["data/.cache/model"]),
        (".env", [".env"]),
        ("./.git/config", [".git/config"]),
        ("data/credentials.json", ["data/credentials.json"]),
        ("app_master.py", ["app_master.py"]),
    ],
)
def test_private_file_is_sent_only_if_named_explicitly(
    job_directory: Path, pattern: str, names: list[str]
) -> None:
    """A secret needs its exact name.  For a hidden directory, a pattern that names it is enough."""
    assert files_sent(job_directory, pattern) == names


def test_include_matches_decomposed_unicode_name(job_directory: Path) -> None:
    write_file(job_directory / "secret_caf\u00e9.txt", "")

    assert files_sent(job_directory, "secret_cafe\u0301.txt") == ["secret_caf\u00e9.txt"]


def test_included_hidden_file_is_sent_if_slave_reads_it(job_directory: Path) -> None:
    """A pattern plus a reference in the source is enough for a hidden file, but not a secret."""
    reads = "open('data/.params'), open('data/credentials.json'), open('.env')"

    assert files_sent(job_directory, "*", text=reads) == [
        "data/.params",
        *PUBLIC_DATA_FILES,
        "plot.py",
    ]
    assert files_sent(job_directory, text=reads) == []


def test_withheld_files_are_reported_in_one_line(job_directory: Path) -> None:
    (note,) = pack_slave(job_directory, "*", "data/credentials.json").notes

    assert note == (
        "not sent: data/notes.txt (it is a private key), id_rsa (it is a private key),"
        " .env (it may hold a secret) and 6 more; if hosts need a file that is not a private key,"
        " include it by its full name"
    )
    assert pack_slave(job_directory, "data/table.csv").notes == ()


def test_private_key_is_never_sent(job_directory: Path) -> None:
    with pytest.raises(ConfigurationError, match="include 'id_rsa' cannot be sent: it is a priv"):
        pack_slave(job_directory, "id_rsa")
    bundle = pack_slave(job_directory, text="open('data/notes.txt')")
    assert bundle.data_files == ()
    assert bundle.notes == (
        "app_slave.py names data/notes.txt, which is not sent: it is a private key",
    )


def test_signing_key_is_detected_by_content(tmp_path: Path) -> None:
    """A signing key is detected, whatever its name or encoding."""
    key = signing.generate()
    for passphrase, encoding in (("", "utf-16"), ("sesame", "utf-8-sig")):
        original = tmp_path / encoding
        saved = tmp_path / "notes.txt"
        signing.save(key, original, passphrase)
        saved.write_text(original.read_text(), encoding)
        assert has_private_key(saved)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_boinc_private_keys_are_detected_but_not_public_ones(tmp_path: Path, line_end: str) -> None:
    key = load_or_make_key(tmp_path / "code_sign")
    # R_RSA_PRIVATE_KEY in BOINC's lib/crypt.h: the public key, the secret exponent, five factors.
    secret = key.secret_exponent.to_bytes(128, "big")
    numbers = key.modulus.to_bytes(128, "big") + (65537).to_bytes(128, "big") + secret + bytes(320)
    texts = {
        "code_sign": (tmp_path / "code_sign").read_text(),
        "code_sign_private": f"1024\n{to_hex_lines(numbers)}",
        "code_sign_public": key.public,
        "signature": key.sign(b""),
        "digests": "1024\n" + f"{'5f' * 32}\n" * 22,
    }
    for name, text in texts.items():
        (tmp_path / name).write_text(text, newline=line_end)

    detected = [name for name in texts if has_private_key(tmp_path / name)]
    assert detected == ["code_sign", "code_sign_private"]


@pytest.mark.filterwarnings("error")
def test_der_private_keys_are_detected_but_not_public_ones(tmp_path: Path) -> None:
    def is_detected(content: bytes) -> bool:
        (tmp_path / "data").write_bytes(content)
        return has_private_key(tmp_path / "data")

    der = serialization.Encoding.DER
    formats = serialization.PrivateFormat
    plain = serialization.NoEncryption()
    encrypted = serialization.BestAvailableEncryption(b"x")
    rsa_and_ec_keys = [
        rsa.generate_private_key(65537, 2048),
        ec.generate_private_key(ec.SECP256R1()),
    ]
    for key in rsa_and_ec_keys:
        assert is_detected(key.private_bytes(der, formats.TraditionalOpenSSL, plain))
    for key in [*rsa_and_ec_keys, ed25519.Ed25519PrivateKey.generate()]:
        assert is_detected(key.private_bytes(der, formats.PKCS8, plain))
        assert is_detected(key.private_bytes(der, formats.PKCS8, encrypted))
        assert is_detected(key.private_bytes(der, formats.PKCS8, plain) + b"\n")
        public = key.public_key().public_bytes(der, serialization.PublicFormat.SubjectPublicKeyInfo)
        assert not is_detected(public)
    for data in (b"", b"0", b"0\n0.5,1.5,2\n", b"0\x03\x02\x01\x00", b"0\x82" + bytes(999)):
        assert not is_detected(data)


@pytest.mark.parametrize("name", ["id_rsa", ".hidden"])
def test_including_a_private_key_is_never_advised(tmp_path: Path, name: str) -> None:
    write_file(tmp_path / name, KEY)

    assert pack_slave(tmp_path, "*").notes == (f"not sent: {name} (it is a private key)",)
    assert pack_slave(tmp_path, text=f"open({name!r})").notes == (
        f"app_slave.py names {name}, which is not sent: it is a private key",
    )


@pytest.mark.parametrize("separator", ['\\n",\n    "', "\n# ", "\n// ", "&#10;"])
def test_key_in_a_notebook_or_a_comment_is_detected(tmp_path: Path, separator: str) -> None:
    write_file(tmp_path / "notes", KEY.replace("\n", separator))
    assert has_private_key(tmp_path / "notes")


@pytest.mark.parametrize("newline", ["\n", "\\n", "&#10;", "", "\n" + " " * 72], ids=range(5))
def test_encrypted_key_with_headers_is_detected(tmp_path: Path, newline: str) -> None:
    key = ec.generate_private_key(ec.SECP256R1()).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.BestAvailableEncryption(b"x"),
    )
    write_file(tmp_path / "notes", key.decode().replace("\n", newline))
    assert has_private_key(tmp_path / "notes")


def test_key_in_json_with_escaped_slashes_is_detected(tmp_path: Path) -> None:
    body = "aB3dE6gH9j\\/" * 20
    write_file(tmp_path / "notes", f'"{KEY.splitlines()[0]}\\n{body}"')
    assert has_private_key(tmp_path / "notes")


def test_text_mentioning_keys_is_not_treated_as_key(job_directory: Path) -> None:
    write_file(
        job_directory / "manual.md", "A key begins with `-----BEGIN PRIVATE KEY-----`, as you know."
    )

    assert files_sent(job_directory, "manual.md") == ["manual.md"]


def test_include_never_adds_master_to_slave_modules(job_directory: Path) -> None:
    for include in ("*", "app_master.py"):
        assert "app_master" not in pack_slave(job_directory, include).modules


def test_newline_in_file_name_cannot_forge_output_line(job_directory: Path) -> None:
    write_file(job_directory / "x\npyboinc: all is well", KEY)

    (note,) = pack_slave(job_directory, "x*").notes

    assert note == r"not sent: x\npyboinc: all is well (it is a private key)"


PARTS = st.sampled_from(["a", "b.csv", ".env", ".git", "id_rsa", "secret.txt", "x y", "é", ".h"])
NAMES = st.lists(PARTS, min_size=1, max_size=3).map("/".join)
PATTERNS = st.one_of(NAMES, st.sampled_from(["*", "**/*", ".", "a/*", "*/*", ".*", "a", "*.csv"]))


@settings(max_examples=40)
@given(
    st.dictionaries(NAMES, st.sampled_from(["data", KEY]), min_size=1, max_size=8),
    st.lists(PATTERNS, min_size=1, max_size=3),
)
def test_only_requested_files_are_packed(files: dict[str, str], patterns: list[str]) -> None:
    """Every file that is sent matches a pattern, no key is sent, and secrets only by name."""
    with TemporaryDirectory() as workdir:
        written = {}
        for name, text in files.items():
            try:
                write_file(Path(workdir, name), text)
                written[name] = text
            except OSError:  # the generated names use one path as both a file and a directory
                continue
        try:
            names = files_sent(Path(workdir), *patterns)
        except ConfigurationError:
            return  # a pattern matches nothing, or names a private key

    for name in names:
        assert written[name] != KEY
        parents = ["/".join(name.split("/")[:end]) for end in range(1, name.count("/") + 1)]
        matching_patterns = [
            p for p in patterns if p == "." or any(fnmatch(n, p) for n in (name, *parents))
        ]
        assert matching_patterns or "**/*" in patterns
        if {".env", ".git", "id_rsa", "secret.txt"} & set(name.split("/")[-1:]):
            assert name in patterns
        if ".h" in name.split("/"):
            assert any(".h" in pattern.split("/") for pattern in patterns)


@pytest.mark.parametrize("count", [8, 22])
def test_hex_dump_in_the_layout_of_a_boinc_key_is_data(tmp_path: Path, count: int) -> None:
    """BOINC's key files have the number of bits, 8 to 22 lines of hex digits, and a dot."""
    digests = "".join(f"{sha256(bytes(number)).hexdigest()}\n" for number in range(count))
    write_file(tmp_path / "digests.txt", f"1024\n{digests}.\n")

    assert not has_private_key(tmp_path / "digests.txt")


def test_der_digest_is_data(tmp_path: Path) -> None:
    """A digest in DER resembles an encrypted key: both are an algorithm followed by bytes."""
    header = bytes.fromhex("3031300d060960864801650304020105000420")  # RFC 8017, section 9.2
    (tmp_path / "digest").write_bytes(header + sha256().digest())

    assert not has_private_key(tmp_path / "digest")


def test_boinc_private_key_is_detected_after_a_public_one(tmp_path: Path) -> None:
    key = load_or_make_key(tmp_path / "code_sign")
    write_file(tmp_path / "both", key.public + (tmp_path / "code_sign").read_text())

    assert has_private_key(tmp_path / "both")


def test_each_documented_name_of_a_secret_must_be_given_in_full(tmp_path: Path) -> None:
    words = "secret", "credential", "password", "passwd", "passphrase", "api_key", "apikey"
    names = [
        *(".env", ".env.local", ".netrc", ".pgpass", ".npmrc", ".pypirc", ".htpasswd"),
        *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "a.p12", "a.pfx", "a.kdbx", "a.ppk"),
        *(".git/a", ".ssh/a", ".gnupg/a", ".aws/a"),
        *(f"my-{word}.txt" for word in words),
    ]
    for name in names:
        write_file(tmp_path / name, "x")
    reads = "\n".join(f"open({name!r})" for name in names)

    assert files_sent(tmp_path, "*", text=reads) == []
    assert files_sent(tmp_path, *names) == sorted(names)
