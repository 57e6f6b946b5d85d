"""A real browser for tests, and ways to use a page that redraws itself."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest


@contextmanager
def chromium() -> Iterator[Any]:
    """A headless Chromium, driven through its driver."""
    program = shutil.which("chromium")
    driver = shutil.which("chromedriver")
    if not program or not driver:
        pytest.skip("needs Chromium and its driver (apt-get install chromium chromium-driver)")
    from selenium import webdriver

    options = webdriver.ChromeOptions()
    options.binary_location = program
    for flag in ("headless=new", "no-sandbox", "disable-gpu", "disable-background-networking",
                 "disable-component-update", "disable-sync", "no-first-run", "disable-quic",
                 "disable-dev-shm-usage"):  # fmt: skip
        options.add_argument(f"--{flag}")
    with webdriver.Chrome(options=options, service=webdriver.ChromeService(driver)) as opened:
        yield opened


def until(browser: Any, condition: Callable[[Any], Any]) -> Any:
    """Wait for what the page is to become; what it is now is shown if it does not."""
    from selenium.common.exceptions import StaleElementReferenceException, TimeoutException
    from selenium.webdriver.support.wait import WebDriverWait

    ignored = [StaleElementReferenceException]
    try:
        return WebDriverWait(browser, 60, 0.05, ignored_exceptions=ignored).until(condition)
    except TimeoutException:
        raise AssertionError(browser.find_element("tag name", "body").text) from None


def click(browser: Any, how: str, what: str) -> None:
    """Click on an element, and on its successor if the page is redrawn at that moment."""
    until(browser, lambda page: page.find_element(how, what).click() or True)


def text(browser: Any, selector: str) -> str:
    """What people read in the first element of that kind; empty if there is none."""
    # In one step: the page may be redrawn between two.
    read = "const found = document.querySelector(arguments[0]); return found && found.innerText"
    return str(browser.execute_script(read, selector) or "").strip()
