"""Tests of the one audit hook of a process, and of the wrapping of its functions."""

from __future__ import annotations

import builtins
import io
import os
import pickle
import runpy
import sys
import threading
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pyboinc import process_hooks
from pyboinc.process_hooks import ThreadPause, subscribe, walk_stack, wrap


@pytest.fixture
def event(request: pytest.FixtureRequest) -> str:
    """The name of an event that no other test raises, since a subscription never ends."""
    return request.node.nodeid


def test_subscriber_gets_only_its_events(event: str) -> None:
    subscribe(subscriber := Mock(), event)
    sys.audit(f"{event}.other", 1)
    sys.audit(event, 2, 3)
    subscriber.assert_called_once_with(event, (2, 3))


def test_error_stops_the_operation_and_later_subscribers(event: str) -> None:
    subscribers = Mock(), Mock(side_effect=PermissionError), Mock()
    for subscriber in subscribers:
        subscribe(subscriber, event)
    with pytest.raises(PermissionError):
        sys.audit(event)
    assert [subscriber.call_count for subscriber in subscribers] == [1, 1, 0]


def test_copy_in_an_archive_shares_the_hook_and_the_order(
    event: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    subscribe(lambda *_: calls.append("host"), event)
    monkeypatch.setattr(sys, "addaudithook", add_hook := Mock())
    archive = runpy.run_path(process_hooks.__file__)
    archive["subscribe"](lambda *_: calls.append("archive"), event)
    subscribe(lambda *_: calls.append("host again"), event)
    sys.audit(event)
    assert (calls, add_hook.called) == (["host", "archive", "host again"], False)


def test_subscriber_finds_the_frame_that_raised_the_event(event: str) -> None:
    frames = []
    subscribe(lambda *_: frames.append(next(walk_stack(sys._getframe(1)))), event)
    sys.audit(event)
    assert frames == [sys._getframe()]


def test_wrappers_compose_and_add_no_frame() -> None:
    def outer(real: Callable[[str], str], text: str) -> str:
        return real(f"{text} outer")

    def inner(real: Callable[[str], str], text: str) -> str:
        return real(f"{text} inner, from {sys._getframe(1).f_code.co_name}")

    owner = SimpleNamespace(function=str.upper)
    wrap(owner, "function", inner)
    wrap(owner, "function", outer)
    assert owner.function("call") == "CALL OUTER INNER, FROM OUTER"


def test_wrapped_method_gets_its_instance() -> None:
    class Name(str):
        pass

    wrap(Name, "upper", lambda real, name: real(name) + "!")
    assert (Name("a").upper(), Name.upper(Name("b"))) == ("A!", "B!")


def test_wrapped_builtin_still_passes_for_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", os.access)  # so that it is restored
    monkeypatch.setattr(os, "supports_fd", {os.access})
    wrap(os, "access", lambda _real, path: path)

    class Library:
        access = os.access

    assert Library().access("path") == "path"
    assert pickle.loads(pickle.dumps(os.access)) is os.access
    assert os.access in os.supports_fd


def test_open_is_wrapped_under_both_its_names(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as restored:
        for module in (builtins, io):
            restored.setattr(module, "open", open)
        wrap(builtins, "open", lambda _real, file: file)
        results = builtins.open("a"), io.open("b")  # noqa: SIM115, UP020  # nothing is opened
    assert results == ("a", "b")


def test_pause_nests_and_concerns_one_thread() -> None:
    pause = ThreadPause()
    depths = []
    with pause:
        with pause:
            thread = threading.Thread(target=lambda: depths.append(pause.depth))
            thread.start()
            thread.join()
        depths.append(pause.depth)
    assert [*depths, pause.depth] == [0, 1, 0]
