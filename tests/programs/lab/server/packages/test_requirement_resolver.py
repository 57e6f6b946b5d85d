"""Tests the requirements that only a host's platform has, such as PyTorch's CUDA libraries."""

from __future__ import annotations

import shutil

import pytest
from packaging.requirements import Requirement
from servers.package_site import Site, files_of

from pyboinc.lab.server.packages import wheel_store
from pyboinc.shipping.app_versions import WINDOWS
from pyboinc.shipping.app_versions.wheels import PipDownload

INDEX = {
    "blas-1": [],
    "kit-1": ["blas==1; extra == 'blas'"],
    "kit-2": [],
    "linked-1": ["blas @ file:///blas.zip", "not a requirement"],
    "net-1": ["sparse<2"],
    "net-2": ["sparse>=2"],
    "solver-1": ["sparse"],
    "sparse-1": [],
    "sparse-2": [],
    "wrapper-1": ["kit[blas]<2"],
}


def install_trainer(site: Site, requirements: str) -> None:
    requires = [f"{text}; sys_platform == 'win32'" for text in requirements.split()]
    site.publish("trainer-1", *requires)
    site.install(files_of("trainer-1", *requires))


@pytest.fixture(autouse=True)
def index(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    async def download(request: PipDownload, directory: str) -> str:
        for wanted in map(Requirement, request.requirements):
            wheels = site.path.glob(f"index/{wanted.name}-*")
            if matches := [path for path in wheels if path.name.split("-")[1] in wanted.specifier]:
                shutil.copy(max(matches), directory)
        return ""

    monkeypatch.setattr(wheel_store, "_run_pip", download)
    for release, requires in INDEX.items():
        site.publish(release, *requires)


@pytest.mark.parametrize(
    ("requirements", "installed", "expected"),
    [
        ("kit[blas]==1", "", "blas-1 kit-1"),
        ("kit[blas]==1", "kit-1", "blas-1 kit-1"),
        ("kit wrapper", "", "blas-1 kit-1 wrapper-1"),
        ("kit wrapper", "kit-1", "blas-1 kit-1 wrapper-1"),
        ("sparse==1 solver", "", "solver-1 sparse-1"),
        ("sparse solver", "sparse-1", "solver-1 sparse-1"),
        ("net sparse==1", "", "net-1 sparse-1"),
        ("linked", "", "linked-1"),
    ],
)
def test_platform_gets_versions_that_satisfy_all_requirements(
    site: Site, requirements: str, installed: str, expected: str
) -> None:
    install_trainer(site, requirements)
    if installed:
        site.install(files_of(installed, *INDEX[installed]))
    modules = site.modules_sent_to(site.submit("trainer"), WINDOWS)
    assert {text.split()[0] for text in modules.values()} == {"trainer-1", *expected.split()}


@pytest.mark.parametrize(
    ("requirements", "cause"),
    [("absent", "absent"), ("net==2 sparse==1", "sparse==1 and sparse>=2")],
)
def test_platform_with_unsatisfiable_requirements_gets_no_jobs(
    site: Site, capsys: pytest.CaptureFixture[str], requirements: str, cause: str
) -> None:
    install_trainer(site, requirements)
    assert site.modules_sent_to(site.submit("trainer"), WINDOWS) is None
    assert f"the index has no wheel of {cause}\n" in capsys.readouterr().err
