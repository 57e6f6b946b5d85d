"""Sends a recorded HTTP request and describes the answer, for ``labs.py`` and the tests alike.

A request is a dict with a ``method``, a ``url``, and perhaps ``headers`` and a ``body``.  Each text
may have placeholders, such as ``{project}``, for what differs from one server to the next.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from released.read_interface import structure


class Response(NamedTuple):
    status: int
    content_type: str
    body: bytes


def send(method: str, url: str, headers: Mapping[str, str], body: bytes | None = None) -> Response:
    """Send one request; a redirect is returned, not followed."""
    address = urlsplit(url)
    with closing(HTTPConnection(address.netloc, timeout=60)) as connection:
        connection.request(method, url.partition(address.netloc)[2], body, dict(headers))
        response = connection.getresponse()
        return Response(response.status, response.headers.get_content_type(), response.read())


def answer_to(request: Mapping[str, Any], values: Mapping[str, str]) -> dict[str, Any]:
    """Return the status and type of the response, and its JSON keys or XML elements."""
    headers = {name: text.format_map(values) for name, text in request.get("headers", {}).items()}
    body = request["body"].format_map(values).encode() if "body" in request else None
    response = send(request["method"], request["url"].format_map(values), headers, body)
    answer: dict[str, Any] = {"status": response.status}
    if response.status == 200:
        answer["type"] = response.content_type
    if response.body and answer.get("type") == "application/json":
        answer["keys"] = structure(json.loads(response.body))
    elif answer.get("type") in ("text/xml", "text/plain"):
        elements = re.findall(r"<(\w+)/?>", response.body.decode())
        answer["elements"] = dict.fromkeys(sorted(elements), "present")
    return answer


def client_values(client: Any, project_url: str) -> dict[str, str]:
    """Return the placeholders that a ``FakeClient`` with at least one task can fill in."""
    task = next(iter(client.tasks.values()))
    client.seqno += 1
    # Since 924a661a, a large host gets a small input in the job's command line.
    download = {"input": task.files["in"]} if "in" in task.files else {}
    return download | {
        "project": project_url,
        # In a lab that is one project, each batch has a path of its own for its page and files.
        "batch": task.files["slave.zip"].partition("download/")[0],
        "account_key": client.key,
        "scheduler_request": client.request(seconds=0.0).decode(),
        "archive": task.files["slave.zip"],
        "output_name": task.output,
    }


def file_values(client: Any, project_url: str, reading_key: str) -> dict[str, str]:
    """Return the placeholders that a ``FakeClient`` whose tasks have a large file can fill in."""
    task = list(client.tasks.values())[-1]
    (large_file,) = (url for url in task.files.values() if "pyb_large_" in url)
    own = {"large_file": large_file, "sealed_name": task.sealed["name"], "reader": reading_key}
    return client_values(client, project_url) | own


def lab_values(lab_url: str, administrator_key: str) -> dict[str, str]:
    """Return the placeholders that the dashboard of a lab with an unfinished batch fills in."""

    def find(query: str, pattern: str) -> str:
        page = send("GET", lab_url + query, {"Cookie": f"pyboinc_lab={administrator_key}"}).body
        return re.findall(pattern, page.decode())[0]

    return {
        "lab": lab_url,
        "program": find("", r'\?cancel=([^"]+)').replace("/", "%2F"),
        "computer": find("", r'\?remove=([^"]+)'),
        "form_token": find("?clean=30", r'name="token" type="hidden" value="(\w+)"'),
    }
