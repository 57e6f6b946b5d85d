"""Tests that credentials are recognized, and are neither sent to other computers nor shown.

All credentials here are made up.  Tokens are assembled from parts, so that secret scanners do not
report this file.  In the tests' names, a text or value *passes* if no credential is found in it,
and a *key* is a private key in the PEM or PGP format: lines of base64 between a ``-----BEGIN ...``
and an ``-----END ...`` line.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
from collections import namedtuple
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest

from pyboinc import codec
from pyboinc.errors import ConfigurationError
from pyboinc.shipping.archive.credential_guard import (
    MAX_BYTES_SEARCHED,
    CredentialGuard,
    CredentialSearch,
    FoundCredential,
)
from pyboinc.shipping.validation.differences import describe_difference
from pyboinc.shipping.validation.job_formats import format_of
from pyboinc.utils.credentials import find_credentials, hide_environment, redact

SECRET = "made-up-word-123"
RANDOM = "aB3dE6gH9jK2mN5pQ8sT1vW4yZ7cF0hL3nR6"
URL = f"postgresql://ada:{SECRET}@db.example.org/runs"

# In the next two lists, the tests replace each "@" with SECRET, except in URL.
PYTHON_WITH_CREDENTIALS = [
    'DB_PASSWORD = "@"',
    "dbPassword: str = '@'",
    'PASSWORD = (\n    "@"\n)',
    '# password = "@"',
    'connect(user="ada", passwd="@")',
    'settings["api_key"] = "@"',
    'headers = {"X-Api-Key": "@"}',
    'headers = {"Authorization": "Token @"}',
    'header = "Authorization: Bearer @"',
    'value = "Bearer @"',
    'token = "@"',
    'TOKEN_GITLAB = "@"',
    'os.environ.get("API_TOKEN", "@")',
    'parser.add_argument("--password", default="@")',
    'run(["mysql", "--password=@"])',
    'odbc = "DRIVER={SQL Server};SERVER=db;UID=ada;PWD=@;"',
    'odbc = "DSN=runs;Pwd={@}"',
    'dsn = "host=db user=ada password=@"',
    'url = "https://example.org/data?format=csv&api_key=@"',
    'get(url, auth=("ada", "@"))',
    'ftp.login("ada", "@")',
    'AUTH = ("ada", "@")',
    'AUTH=("ada", "@")',
    'request.add_header("Authorization", "Token @")',
    'headers = [("X-Api-Key", "@")]',
    'settings.get("password", "@")',
    'netrc = "machine example.org\\nlogin ada\\npassword @\\n"',
    'system("curl -s -u ada:@ https://example.org")',
    'run(["curl", "--user", "ada:@", url])',
    """system("curl -H 'X-Api-Key: @' https://example.org")""",
    'system("mysql -u ada -p@ runs")',
    'run(["sshpass", "-p", "@", "scp", source, target])',
]
OTHER_TEXT_WITH_CREDENTIALS = [
    "password: @",
    "[db]\npassword = @  # ours",
    "export API_TOKEN=@",
    '{"client_secret": "@"}',
    "<password>@</password>",
    "machine example.org login ada password @",
    "machine example password @ login ada",
    "machine example.org\n  password @",
    "default login ada password @",
    "db.password = @ ; ours",
    "solve --api-key @",
    URL,
]
TOKENS = [
    *(prefix + RANDOM for prefix in ("ghp_", "hf_", "glpat-", "sk-proj-", "AIza", "xoxb-1")),
    "AKIA" + "B2C3D4E5F6G7H2J3",
    f"eyJ{RANDOM}.eyJ{RANDOM}.{RANDOM}",
    f"-----BEGIN RSA {'PRIVATE'} KEY-----\n{RANDOM * 2}\n",
]
HARMLESS_PYTHON = [
    'low_pass = "butter"',
    'second_pass = "lanczos3"',
    'tokenizer = "bert-base-uncased-v2"',
    'token = "hello"; pad_token = "[PAD]"; eos_token = "<|endoftext|>"',
    'token_pattern = "word2vec_style"',
    f'sha256 = "{"9f86d081" * 8}"; cache_key = "{"9f86d081" * 4}"',
    f'password_hash = "{"9f86d081" * 4}"',
    f'sequence = "{"GATTACA" * 20}"; peptide = "AKIAGLVKESTRWYHMNPQD"',
    "password = getpass()",
    'print("password: ", word, "!"); dsn = "password=" + word + " host=db"',
    'class Password:\n    """Checks logins."""',
    "connect(password=password2, token=args.token1)",
    'password = getpass("Password: ")',
    'password = os.environ["DB_PASSWORD"]',
    f'key = "-----BEGIN {"PRIVATE"} KEY-----\\n{"X" * 20}\\n{"X" * 22}\\n"',
    'password = ""; api_key = "<your key>"; API_KEY = "YOUR_API_KEY"',
    'url = f"postgresql://{user}:{password}@db/runs"',
    'url = "https://example.org:8080/people/ada@example.org"',
    'headers = {"Authorization": f"Bearer {token}"}',
    'columns = ["user", "password", "created_2024"]',
    'labels = {"password": "The word with which a user logs in"}',
    'pwd = "/home/ada/run1"; password_file = "secret1.txt"',
    'key = "temperature_2m"; author = "Lovelace1843"; secret = "alpha"',
    "# Basic characterization of the sample",
    "# Basic Metropolis-Hastings2 sampler",
    "# a machine learning password study",
    'orbit = {"pass": "2024-01-01T10:00Z"}',
    'fields = ("password", "username")',
    'system("curl -O $URL; docker run -u 1000:1000 image")',
    'system(f"curl -u {user}:{password} {url}"); system("curl -u ada:$PASSWORD x")',
    'system("mysql -u ada -p runs --port=3306 && mkdir -pv out")',
]


@pytest.mark.parametrize("template", PYTHON_WITH_CREDENTIALS + OTHER_TEXT_WITH_CREDENTIALS)
def test_credential_is_found_and_redacted(template: str) -> None:
    text = template if template == URL else template.replace("@", SECRET)
    assert find_credentials(text, is_python=template in PYTHON_WITH_CREDENTIALS)
    assert SECRET not in redact(text)


# Functions that embed a text in other text, as error messages and logs do.
WAYS_TO_SHOW = {
    "error": lambda text: f"ValueError: {text}",
    "sentence": lambda text: f"cannot parse {text} (line 3)",
    "repr": repr,
    "repr with both quotes": lambda text: repr(f"{text}\n'\""),
    "dict": lambda text: repr({"config": text, "n": 1}),
    "bytes": lambda text: repr(text.encode()),
    "json": json.dumps,
    "repr of json": lambda text: f"KeyError: {json.dumps({'config': text})!r}",
}


@pytest.mark.parametrize("way", WAYS_TO_SHOW)
def test_credential_is_redacted_inside_other_text(way: str) -> None:
    templates = PYTHON_WITH_CREDENTIALS + OTHER_TEXT_WITH_CREDENTIALS
    texts = [text if text == URL else text.replace("@", SECRET) for text in templates]
    shown = [redact(WAYS_TO_SHOW[way](text)) for text in texts]
    assert [text for text in shown if "made" in text or "123" in text] == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("ValueError: password: swordfish", "ValueError: password: ***"),
        (r"'a\tb\npassword: swordfish\nn: 1'", r"'a\tb\npassword: ***\nn: 1'"),
        (r'"{\"password\": \"swordfish\"}"', r'"{\"password\": \"***\"}"'),
        ("wrong password: please try again", "wrong password: please try again"),
        ("see https://db-auth:8443/a-1.whl", "see https://db-auth:8443/a-1.whl"),
    ],
)
def test_redaction_keeps_the_text_around_a_credential(text: str, expected: str) -> None:
    assert redact(text) == expected


@pytest.mark.parametrize("token", TOKENS, ids=range(len(TOKENS)))
def test_token_is_found_under_any_name(token: str) -> None:
    assert find_credentials(f'x = """{token}"""', is_python=True)


@pytest.mark.parametrize("separator", ["\n", "\r\n", "\t"], ids=repr)
def test_credential_after_an_escape_is_redacted(separator: str) -> None:
    """``repr`` turns a newline into a backslash and an "n", which must not hide the next word."""
    for token in TOKENS:
        text = f"a{separator}{token}"
        for _ in range(4):
            text = repr(text)
            assert "***" in redact(text)
    assert SECRET not in redact(repr(f"a{separator}token={SECRET}{separator}b"))


@pytest.mark.parametrize("source", HARMLESS_PYTHON)
def test_harmless_source_passes(source: str) -> None:
    assert find_credentials(source, is_python=True) == []


@dataclass(slots=True)
class Account:
    password: str

    def log_in(self) -> None:
        """Do nothing; only the bound instance matters."""


def closure_over(password: str) -> Any:
    return lambda: password


def credential_kinds_in(value: Any) -> list[str]:
    return [finding.kind for finding in CredentialSearch().in_value("x", "x", value)]


def test_credentials_are_found_inside_values() -> None:
    values = [
        [{"db": {"password": "swordfish"}}],
        {"auth": ("", "swordfish")},
        {URL: 1},
        URL.encode(),
        Account("swordfish"),
        Account("swordfish").log_in,
        SimpleNamespace(api_key=RANDOM),
        namedtuple("Login", "user password")("ada", "swordfish"),
        partial(print, password="swordfish"),
        closure_over("swordfish"),
        np.array([URL]),
        pd.DataFrame({"n": [1], "password": ["swordfish"]}),
        pd.Series([1], index=pd.MultiIndex.from_tuples([(1, URL)])),
        pd.Series([1], index=[URL]),
        pd.Series({"columns": "a,b", "source": URL}),
        pd.DataFrame({URL: [1]}),
        table_with_source_in_attrs(URL),
        np.array([(1, URL)], dtype=[("number", "i4"), ("source", "U99")]),
        {"env": dict(os.environ)},
    ]
    assert [value for value in values if not credential_kinds_in(value)] == []


def table_with_source_in_attrs(source: str) -> pd.DataFrame:
    """Return a table that has *source* only in its metadata, not in a cell or label."""
    table = pd.DataFrame({"n": [1]})
    table.attrs["source"] = source
    return table


def test_numbers_and_words_in_a_table_pass() -> None:
    counts = pd.Series({"password": 1234, "token": 5678})
    words = pd.DataFrame({"fr": ["mot de passe"], "added": ["2020-01-03"]}, index=["password"])
    tables = [
        counts,
        words,
        pd.MultiIndex.from_product([[1], ["a"]]),
        pd.Series({"secret": "secret.n.01", "token": "cluster_12"}),
        pd.Series([1], index=pd.MultiIndex.from_tuples([("password", "doc1")])),
        pd.Series(1, index=["default", "login", "page", "password", "reset"]),
        np.array([("cl100k_base",)], dtype=[("token", "U20")]),
    ]
    assert credential_kinds_in(tables) == []


def test_password_in_the_arguments_of_a_failed_command_is_redacted() -> None:
    error = subprocess.CalledProcessError(1, ["fetch", "--password", "swordfish"])
    assert "'--password', '***']" in redact(str(error))


@pytest.mark.parametrize("newline", ["\n", "\\n", " "])
@pytest.mark.parametrize(
    "comment", ["9f86d081" * 5, "----- lab key -----", "Ada, " * 500, RANDOM * 2], ids=range(4)
)
def test_key_is_redacted_whatever_its_comments(comment: str, newline: str) -> None:
    boundary = f"PGP {'PRIVATE'} KEY BLOCK-----"
    body = RANDOM.swapcase() * 2
    headers = f"Comment: {comment}", "Comment: Ada <ada@example.org>"
    lines = f"-----BEGIN {boundary}", *headers, "", body, f"-----END {boundary}"
    assert body not in redact(newline.join(lines))


@pytest.mark.parametrize("comment", ["C:\\Users\\nina\\key.asc", "Ren&#233; Dupont"])
def test_comment_of_a_key_may_look_like_an_escaped_newline(comment: str) -> None:
    text = f"-----BEGIN PGP {'PRIVATE'} KEY BLOCK-----\nComment: {comment}\n\n{RANDOM * 2}\n"
    assert find_credentials(text)


@pytest.mark.parametrize("value", ["9f86d081" * 5, "9f86d081" * 8, "GATTACA" * 20], ids=range(3))
def test_mention_of_a_key_before_a_hash_passes(value: str) -> None:
    text = f'marker: "-----BEGIN {"PRIVATE"} KEY-----"\nlabel: x\nrevision: {value}\n'
    assert find_credentials(text) == []


def test_password_after_an_apostrophe_is_redacted() -> None:
    assert redact("ada's job: DB_PASSWORD='swordfish'") == "ada's job: DB_PASSWORD='***'"


def test_object_that_cannot_be_scanned_gets_one_warning(capsys: pytest.CaptureFixture[str]) -> None:
    class Opaque:
        def __getstate__(self) -> None:
            raise NotImplementedError

    assert credential_kinds_in([Opaque(), URL, Opaque()]) == ["a password in a URL"]
    (warning,) = capsys.readouterr().err.splitlines()
    assert "of type Opaque that could not be scanned for credentials" in warning


def test_objects_of_common_libraries_get_no_warning(capsys: pytest.CaptureFixture[str]) -> None:
    dates = pd.date_range("2020-01-01", periods=2, tz="UTC")
    table = pd.DataFrame({"date": dates, "kind": pd.Categorical(["a", "b"]), "n": [1, None]})
    table = table.convert_dtypes()
    values = [
        np.random.default_rng(0),
        np.random.RandomState(0),
        np.random.SeedSequence(0),
        np.dtype("U3"),
        np.sin,
        np.mean,
        np.poly1d([1, 2]),
        np.polynomial.Polynomial([1]),
        np.ma.array(["a"]),
        np.rec.array([(1, "a")]),
        np.datetime64("2020"),
        table,
        table.groupby("n"),
        table["kind"].array,
        table["n"].array,
        table.dtypes,
        dates,
        dates[0],
        dates.freq,
        pd.NA,
        pd.NaT,
        pd.Interval(0, 1),
        pd.RangeIndex(3),
    ]
    assert credential_kinds_in([*values, list[float], logging.getLogger()]) == []
    assert capsys.readouterr().err == ""


def test_harmless_values_pass() -> None:
    cycle: list[Any] = ["token", "password", "swordfish"]
    cycle.append(cycle)
    assert (
        credential_kinds_in([cycle, np.zeros(9), np.float64(1), [1.0] * 9, os, os.environ, Account])
        == []
    )


def test_value_of_a_secret_variable_is_found_under_any_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("MY_API_TOKEN", SECRET)
    monkeypatch.setenv("MODE", "ab")
    assert credential_kinds_in({"k": f"use {SECRET}"}) == ["the value of $MY_API_TOKEN"]
    assert redact(f"use {SECRET}") == "use ***"
    assert hide_environment("ab 'ab'") == "ab '$MODE'"


def test_files_are_searched_up_to_a_limit_but_python_whole() -> None:
    def places(name: str, content: bytes) -> list[str]:
        return [finding.place for finding in CredentialSearch().in_file(name, content)]

    late = b"\n" * MAX_BYTES_SEARCHED + URL.encode()
    assert places("a.py", late) == [f"a.py, line {MAX_BYTES_SEARCHED + 1}"]
    assert places("a.csv", late) == []
    assert places("a.ini", f"\n{URL}".encode("utf-16")) == ["a.ini, line 2"]
    assert places("a.bin", b"\xff" + URL.encode()) == ["a.bin, line 1"]


def test_allowing_one_place_allows_no_other() -> None:
    findings = [FoundCredential(name, name, "a password") for name in ("a.py", "b.py")]
    # The guard's arguments are the allowed places, and a function that says whether jobs are sent.
    with pytest.raises(ConfigurationError, match=r"PYBOINC_ALLOW_CREDENTIALS=b.py$"):
        CredentialGuard(["./a.py"], lambda: True).check(findings)


def test_shown_inputs_and_differences_hide_credentials() -> None:
    shown = format_of("app_slave.py").texts(codec.encode({"password": SECRET, "n": 1}), None)
    assert shown.input == "{'password': '***', 'n': 1}"
    difference = describe_difference({"password": SECRET}, {"password": "other"}, "input")
    assert difference == "input['password'] holds a credential, and has changed"
