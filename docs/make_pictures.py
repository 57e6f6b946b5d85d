"""Regenerate the screenshots in docs/images from real runs, and a lab's simulated day.

    python docs/make_pictures.py [live-page] [plan-report] [finding] [lab]

Needs PyBOINC with its ``dev`` extra, Chromium and chromedriver.
"""

from __future__ import annotations

import io
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text
from selenium import webdriver
from selenium.webdriver.support.wait import WebDriverWait

DOCS = Path(__file__).resolve().parent
PYBOINC = [sys.executable, "-m", "pyboinc"]
WIDTH = 1000

SLOW_SLAVE = """\
import time
from app_types import Output
from pyboinc import pyboinc_fraction_done, pyboinc_get_input, pyboinc_return_output

work = pyboinc_get_input()
for step in range(10):
    time.sleep(0.1)
    pyboinc_fraction_done(step / 10)
pyboinc_return_output(Output(work.number**2))
"""


def live_page(browser: webdriver.Chrome, directory: Path) -> None:
    """The page of a served project, a third of the way through a batch with injected faults."""
    job = new_program(directory, SLOW_SLAVE)
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = f"127.0.0.1:{unused.getsockname()[1]}"
    flags = ["--serve", address, "--workers", "4", "--seed", "7", "--failure-rate", "0.1"]
    command = [*PYBOINC, "serve", *flags, "app_master.py"]
    with subprocess.Popen(command, cwd=job, stderr=subprocess.PIPE, text=True) as server:
        try:
            if not any(address in line for line in server.stderr):
                sys.exit("pyboinc serve did not start")
            browser.get(f"http://{address}/")
            WebDriverWait(browser, 60).until(lambda _: len(list(job.glob("old/*"))) > 33)
            causes = browser.find_element("tag name", "table").rect
            save(browser, "live-page", round(causes["y"] + causes["height"]) + 20)
        finally:
            server.send_signal(signal.SIGINT)
            server.communicate()


def plan_report(browser: webdriver.Chrome, directory: Path) -> None:
    """The top of the report that ``pyboinc plan --report`` writes."""
    report = directory / "plan.html"
    flags = ["--jobs", "2000", "--hosts", "200", "--quorum", "2", "--seeds", "3"]
    subprocess.run([*PYBOINC, "plan", *flags, "--report", report.name], cwd=directory, check=True)
    browser.get(report.as_uri())
    save(browser, "plan-report", height=1160)


BUGGY_SLAVE = """\
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint

number = pyboinc_get_input().number
first, total = pyboinc_load_checkpoint() or (0, 0)
for step in range(first, 4):
    total += number * ((number + step) // 4)
    pyboinc_save_checkpoint((step, total))  # the bug: a resumed job must begin at step + 1
pyboinc_return_output(Output(total))
"""


def finding(browser: webdriver.Chrome, directory: Path) -> None:
    """What ``pyboinc simulate`` prints for a slave with a checkpoint bug."""
    job = new_program(directory, BUGGY_SLAVE)
    arguments = ["simulate", "--select", "checkpoint"]
    run = subprocess.run(
        [*PYBOINC, *arguments],
        cwd=job,
        env=os.environ | {"FORCE_COLOR": "1"},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if "[checkpoint]" not in Text.from_ansi(run.stdout).plain:
        sys.exit(f"pyboinc simulate did not find the bug:\n{run.stdout}")
    terminal = Console(record=True, width=112, file=io.StringIO())
    terminal.print(Text(f"$ pyboinc {' '.join(arguments)}", style="bold"))
    terminal.print(Text.from_ansi(run.stdout.rstrip()))
    page = directory / "finding.html"
    page.write_text(terminal.export_html(theme=MONOKAI))
    browser.get(page.as_uri())
    browser.execute_script("document.body.style.margin = '20px'")
    browser.execute_script("document.querySelector('code').style.fontSize = '14px'")
    save(browser, "finding", browser.find_element("tag name", "pre").size["height"] + 40)


def lab(browser: webdriver.Chrome, directory: Path) -> None:
    """A lab's dashboard after a day's work, on a desktop and on a phone."""
    sys.path.append(str(DOCS.parent / "tests" / "support"))
    from servers.lab_day import dashboard_after_a_day

    browser.get(dashboard_after_a_day(directory).as_uri())
    save(browser, "lab-phone", height=844, width=390)
    save(browser, "lab-dashboard", height=800)
    save(browser, "lab-dashboard", browser.find_element("tag name", "html").size["height"])


def new_program(directory: Path, slave: str) -> Path:
    """Create the example of ``pyboinc init`` with another slave; return its job directory."""
    subprocess.run([*PYBOINC, "init", "squares"], cwd=directory, check=True, capture_output=True)
    (directory / "squares/app_slave.py").write_text(slave)
    return directory / "squares"


def save(browser: webdriver.Chrome, name: str, height: int, width: int = WIDTH) -> None:
    size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    (DOCS / "images" / f"{name}.png").write_bytes(browser.get_screenshot_as_png())


@contextmanager
def chromium() -> Iterator[webdriver.Chrome]:
    """Start a headless Chromium that can reach only this computer."""
    program = shutil.which("chromium")
    driver = shutil.which("chromedriver")
    if not program or not driver:
        sys.exit("Chromium is missing: apt-get install chromium chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    for flag in (
        "--headless=new",
        "--no-sandbox",
        "--hide-scrollbars",
        "--disable-lcd-text",  # grey edges make smaller files
        f"--window-size={WIDTH},800",
        "--disable-dev-shm-usage",
        "--disable-background-networking",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ):
        options.add_argument(flag)
    with webdriver.Chrome(options=options, service=webdriver.ChromeService(driver)) as browser:
        yield browser


PICTURES = {"live-page": live_page, "plan-report": plan_report, "finding": finding, "lab": lab}

if __name__ == "__main__":
    names = sys.argv[1:] or list(PICTURES)
    if not set(names) <= PICTURES.keys():
        sys.exit(__doc__)
    with chromium() as browser:
        for name in names:
            with tempfile.TemporaryDirectory() as directory:
                PICTURES[name](browser, Path(directory))
