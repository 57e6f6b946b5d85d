"""Tests that a lab builds an app version for each platform, and gives each computer the right one.

The Pythons for the app versions come from a fake download mirror (``pythons``).
"""

from __future__ import annotations

import re
import signal
from pathlib import Path

from job_hosts import pythons
from runs.masters import Run, finish
from servers.lab_site import LabSite, OfficeComputer, make_program, start_master
from servers.served_masters import Address

from pyboinc.shipping.app_versions import WINDOWS, versions_in
from pyboinc.shipping.app_versions.runtimes import TARGETS

MAC = "arm64-apple-darwin"


def built_versions(lab: LabSite) -> set[str]:
    """The lab's app versions, as VERSION/PLATFORM."""
    return set(map(str, versions_in(lab.workdir / "apps" / "pyboinc")))


def stop_when_serving(lab: LabSite) -> Run:
    """Wait until the lab answers, which it does after building its versions; then stop it."""
    assert lab.address.get("")[0] == 200
    return lab.kill(signal.SIGTERM)


def check_downloads(lab: LabSite, job: Path, version: str) -> None:
    """Start a batch, and check that each platform's computer downloads its own *version*."""
    master = start_master(make_program(job, 40), lab.invite("ann"), "--minimal-packages")
    try:
        for number, platform in enumerate(TARGETS):
            computer = OfficeComputer(lab.address, lab.password, number, platform=platform)
            client = computer.client_with_tasks(master)
            folder = lab.workdir / "apps" / "pyboinc" / version / platform
            # Among an instance's files, the app version's program has the name "".
            url = next(iter(client.tasks.values())).files[""]
            original = folder / url.rpartition("/")[2]
            assert Address(url, ()).get("") == (200, original.read_bytes())
            # The same file below the path of a batch that does not exist (any more).
            ended_batch = re.sub("pyboinc_[0-9a-f]+/", "pyboinc_0/", url)
            assert Address(ended_batch, ()).get("")[0] == 200, "other batches need this file too"
            (served,) = (lab.workdir / "downloads").rglob(original.name)
            assert served.samefile(original), "a copy of every Python takes too much room"
    finally:
        master.kill()
        master.communicate()


def test_each_platform_gets_its_version(tmp_path: Path) -> None:
    """The Python for Windows is missing at first.  The lab says so, and builds it once it can."""
    archive = pythons.mirror(tmp_path / "mirror", runs=False) / pythons.name_of(WINDOWS)
    hidden = archive.rename(tmp_path / "hidden")
    first = {f"1.0/{platform}" for platform in TARGETS if platform != WINDOWS}
    left_out = f"computers with Windows ({WINDOWS}) get no jobs"
    lab = LabSite(tmp_path)
    assert (left_out in stop_when_serving(lab).stderr, built_versions(lab)) == (True, first)
    lab.start()
    assert (left_out in stop_when_serving(lab).stderr, built_versions(lab)) == (True, first)

    hidden.rename(archive)
    lab.start()
    try:
        check_downloads(lab, tmp_path / "job", "1.1")
    finally:
        ended = stop_when_serving(lab)
    assert [line for line in ended.stderr.splitlines() if "standby" not in line] == []
    everything = first | {f"1.1/{platform}" for platform in TARGETS}
    assert built_versions(lab) == everything

    # Adding a package must fail if one platform can't be rebuilt.  Otherwise Macs would keep a
    # version without the package, and fail every job that imports it.
    (lab.mirror / pythons.name_of(MAC)).unlink()
    refused = finish(lab.start_command("add-packages", "numpy"))
    assert (refused.code, pythons.name_of(MAC) in refused.stderr) == (2, True), refused
    assert built_versions(lab) == everything
