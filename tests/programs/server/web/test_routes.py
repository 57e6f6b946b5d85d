"""Tests of access control on a served project's routes, and of malformed requests to them.

``site.ask(request, *headers)`` sends an HTTP request, and returns the status and the body.
``site.bench`` holds the project behind the web server, and lets a test create jobs and clients.
A *route* is a URL path with its handler, and its *audience* says who may use it.  A project is
*private* if only this computer can reach it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from job_hosts.fake_client import element_text
from servers.served_site import Site

from pyboinc.server.web.routes import Audience, Route

CROSS_ORIGIN_HEADERS = {
    "a name that leads to this computer": ["Host: evil.example"],
    "such a name with the port": ["Host: evil.example:8080"],
    "names that look like an address": ["Host: 127.0.0.1.evil.example"],
    "a name and an address": ["Host: 127.0.0.1@evil.example"],
    "no name": ["Host: "],
    "a page that posts": ["Origin: http://evil.example"],
    "a page of another server here": ["Origin: http://127.0.0.1:8888"],
    "a file that was opened": ["Origin: null"],
    "a picture on a page": ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: no-cors"],
    "a page that prefetches": ["Sec-Fetch-Site: none", "Sec-Purpose: prefetch"],
    "a script of another server here": ["Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: cors"],
}
"""Headers that reveal a request made by a foreign web page in the user's browser."""

LOCAL_HEADERS = (
    ["Host: 127.0.0.1"],  # a proxy or a tunnel may listen on another port, such as the default one
    ["Host: 127.0.0.2:8080"],
    ["Host: LOCALHOST:1"],
    ["Host: [::1]:8080"],
    ["Host: 127.0.0.1:8080", "Origin: http://127.0.0.1:8080", "Sec-Fetch-Site: same-origin"],
    ["Sec-Fetch-Site: none", "Sec-Fetch-Mode: navigate"],
)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(tmp_path_factory.mktemp("visitors"))
    site.bench.create(2)  # two jobs
    yield site
    site.close()


@pytest.fixture
def public_site(site: Site) -> Iterator[Site]:
    """The same project, configured as if other computers could reach it."""
    site.bench.project.is_private = False
    yield site
    site.bench.project.is_private = True


def requests_for_all_routes(site: Site) -> list[tuple[Route, str]]:
    """Return (route, request line) for each route and method."""
    pairs = []
    for route in site.web.routes:
        path = re.sub("{sequence:.*?}}|{[a-z]+}", "1", route.path)
        pairs += [(route, f"{method} {path}") for method in route.methods]
    return pairs


def test_all_routes_are_in_access_table(site: Site) -> None:
    registered = {
        (route.method, route.resource.canonical) for route in site.web.app.router.routes()
    }
    table = {
        (method, re.sub("{sequence:.*?}}", "{sequence}", route.path))
        for route in site.web.routes
        for method in route.methods
    }
    assert registered == table


@pytest.mark.parametrize("lines", CROSS_ORIGIN_HEADERS.values(), ids=CROSS_ORIGIN_HEADERS)
def test_cross_origin_requests_are_rejected(site: Site, lines: list[str]) -> None:
    accounts = len(site.bench.project.registry.accounts)
    answers = {
        request: site.ask(request, *lines)[0] for _, request in requests_for_all_routes(site)
    }

    assert set(answers.values()) == {403}, answers
    assert len(site.bench.project.registry.accounts) == accounts


@pytest.mark.parametrize("lines", LOCAL_HEADERS, ids=str)
def test_local_requests_are_accepted(site: Site, lines: list[str]) -> None:
    assert site.ask(f"GET {site.path}api/batch", *lines)[0] == 200
    assert site.ask(f"POST {site.path}cgi", *lines)[0] == 200


def test_cross_site_link_opens_page_but_creates_no_account(site: Site) -> None:
    """A link on another site may open only the routes that contain no data, and not by POST."""
    link = ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"]
    for route, request in requests_for_all_routes(site):
        status, _ = site.ask(request, *link)
        # VISITORS routes serve a page's HTML and scripts; the page gets its data from other routes.
        is_page = route.audience in (Audience.ANYBODY, Audience.VISITORS)
        allowed = is_page and route.methods != ("POST",)
        assert (status != 403) == allowed, request


def test_network_access_requires_key(public_site: Site) -> None:
    path = public_site.path
    for route, request in requests_for_all_routes(public_site):
        if route.audience is Audience.READERS:
            assert public_site.ask(request)[0] == 401, request
            assert (
                public_site.ask(request, f"Authorization: Bearer {public_site.bench.keys[0]}")[0]
                != 401
            )
    person = f"email_addr=a%40b.c&passwd_hash={'5' * 32}"
    assert public_site.ask("GET /")[0] == 404
    # -208 is BOINC's error "account creation is disabled".
    assert b"<error_num>-208<" in public_site.ask(f"GET {path}create_account.php?{person}")[1]
    assert public_site.ask(f"GET {path}download/1_0.in")[0] == 404
    client = public_site.bench.client()
    client.key = "0" * 32
    answer = public_site.ask(f"POST {path}cgi", body=client.request())[1]
    assert b"Invalid or missing account key" in answer and b"<result>" not in answer


def test_locally_created_key_works_over_network(site: Site) -> None:
    person = f"email_addr=user%40b.c&passwd_hash={'5' * 32}"
    reply = site.ask(f"GET {site.path}create_account.php?{person}")[1].decode()
    client = site.bench.client()
    client.key = element_text(reply, "authenticator")
    site.bench.project.is_private = False
    try:
        answer = site.ask(f"POST {site.path}cgi", body=client.request())[1]
        assert b"<hostid>" in answer
        authorization = f"Authorization: Bearer {client.key}"
        assert site.ask(f"GET {site.path}api/batch", authorization)[0] == 200
    finally:
        site.bench.project.is_private = True


def test_only_assigned_host_can_fetch_input(public_site: Site) -> None:
    """The input's URL contains a secret, which only the scheduler's reply reveals."""
    answer = public_site.bench.client().ask()
    addresses = re.findall(r"<url>http://127.0.0.1:8080(\S*[.]in)</url>", answer)
    assert addresses
    for address in addresses:
        assert public_site.ask(f"GET {address}") == (200, b"an input")
        secret = address.split("/")[-2]
        other = secret.translate(str.maketrans("0123456789abcdef", "123456789abcdef0"))
        assert public_site.ask(f"GET {address.replace(secret, other)}")[0] == 404
        assert public_site.ask(f"GET {address.replace(f'{secret}/', '')}")[0] == 404


def test_input_url_from_earlier_version_still_works(public_site: Site) -> None:
    """Earlier releases sent URLs without a secret.  They work only for jobs sent back then."""
    bench = public_site.bench
    bench.client().ask()
    since = bench.project._secret_urls_since
    bench.project._secret_urls_since = bench.jobs.now() + 1
    try:
        assert public_site.ask(f"GET {public_site.path}download/1_0.in") == (200, b"an input")
        bench.create(1)
        assert public_site.ask(f"GET {public_site.path}download/1_2.in")[0] == 404
    finally:
        bench.project._secret_urls_since = since


# ---------------------------------------------------------------- malformed data

TEXTS = st.text(max_size=30) | st.sampled_from(["é", "\udcff", "%", "%C3%A9", "%ff", "a@b.c", "-1"])
NAMES = st.sampled_from(["email_addr", "passwd_hash", "user_name", "key", "state", "first", "most"])
CONTENT_TYPES = st.sampled_from(
    [
        "application/x-www-form-urlencoded; charset=nonsense",
        "multipart/form-data",
        "multipart/form-data; boundary=x",
        "text/xml; charset=\xff",
        "\xff",
    ]
)
BODIES = st.binary(max_size=60) | st.sampled_from(
    [b"key=\xff%ff", b"--x\r\nContent-Disposition: form-data\r\n\r\n", b"<data>\n", b"\x1f\x8b\x08"]
)


@settings(max_examples=30)
@given(
    st.dictionaries(NAMES, TEXTS, max_size=3),
    CONTENT_TYPES,
    BODIES,
    st.sampled_from(["", "gzip", "x"]),
)
def test_malformed_data_causes_no_server_error(
    site: Site, fields: dict[str, str], content_type: str, body: bytes, encoding: str
) -> None:
    query = "&".join(f"{name}={_partly_escape(value)}" for name, value in fields.items())
    lines = [
        f"Content-Type: {content_type}",
        f"Content-Encoding: {encoding}",
        f"Cookie: pyboinc_key={content_type}",
    ]
    for _, request in requests_for_all_routes(site):
        status, text = site.ask(f"{request}?{query}", *lines, body=body)
        assert status < 500, (request, text)


def _partly_escape(text: str) -> str:
    """Percent-encode *text*, but leave "%" as it is, so that invalid escapes occur too."""
    return "".join(
        letter if letter == "%" or (letter.isascii() and letter.isalnum()) else f"%{byte:02x}"
        for letter in text
        for byte in letter.encode(
            errors="surrogateescape" if "\udc80" <= letter <= "\udcff" else "replace"
        )
    )
