"""A lab's dashboard in a real browser, at the width of a desktop and of a phone."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import pytest
from servers.browsers import chromium, click, text, until
from servers.lab_site import LabSite, OfficeComputer, kill, make_program, start_master

MARKUP = "<u>" + "long" * 14
"""A directory name that must be shown as text, and is long enough to need wrapping."""


def check_fits(browser: Any) -> None:
    """Assert that the page needs no horizontal scrolling, and that the browser logged no error."""
    overflows = (
        "return [...document.querySelectorAll('html, .wide')]"
        ".some((each) => each.scrollWidth > each.clientWidth)"
    )
    for width in (1280, 360):
        size = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        assert not browser.execute_script(overflows), width
    assert browser.get_log("browser") == []


def confirm(browser: Any, link: str, answer: str) -> None:
    """Click the action *link*, confirm it, wait for the text *answer*, and go back."""
    click(browser, "link text", link)
    until(browser, lambda page: text(page, "button") == f"Yes, {link.lower()}")
    check_fits(browser)
    click(browser, "tag name", "button")
    until(browser, lambda page: answer in text(page, "#summary"))
    click(browser, "link text", "Back to the lab")


def test_administrator_cancels_and_removes_on_the_dashboard(tmp_path: Path) -> None:
    lab = LabSite(tmp_path)
    try:
        master = start_master(make_program(tmp_path / MARKUP, 8), lab.invite("ann"))
        computer = OfficeComputer(lab.address, lab.password, 1)
        computer.client_with_tasks(master)
        # The lab keeps the batch without its master.  The computer then does two of the eight jobs.
        kill(master)
        computer.work()
        computer.work()
        with chromium() as browser:
            browser.get(lab.address.url)
            browser.find_element("name", "key").send_keys(f"{lab.key}\n")
            until(browser, lambda page: MARKUP in text(page, ".programs h3"))
            assert "1 computer here, 1 program at work" in text(browser, "#summary")
            check_fits(browser)

            confirm(browser, "Cancel", "6 jobs of ann's app_master.py")
            confirm(browser, "Remove", "office-1#1 is removed")
            until(browser, lambda page: text(page, ".computers .state") == "removed")
            done, cancelled = (
                browser.find_element("css selector", f"rect.{state}").rect["width"]
                for state in ("done", "cancelled")
            )
            assert cancelled == pytest.approx(3 * done, abs=3) and done > 50

            click(browser, "css selector", ".programs h3 a")
            until(browser, lambda page: text(page, "#jobs-cancelled b") == "6")
            assert (text(browser, "#jobs-failed b"), text(browser, "footer")) == ("0", "")
            check_fits(browser)
            click(browser, "link text", "Back to the lab")
            until(browser, lambda page: "0 programs at work" in text(page, "#summary"))
    finally:
        lab.kill(signal.SIGTERM)
