"""Tests which BOINC projects a lab tells a computer to work for, to finish, or to detach from.

A *real project* is a full BOINC server to which the lab forwards its jobs.

The lab replies to a computer with a list of *accounts*, one for each project.  An account's *role*
is WORK, FINISH (fetch no more jobs, and then detach) or DETACH.  A project is *managed* if the lab
has listed it to this client before; only then does the client obey DETACH.
"""

from __future__ import annotations

import pytest
from servers.lab_bench import URL, LabBench

from pyboinc.lab.server.hosts.account_manager import (
    AttachedProject,
    ComputerRequest,
    ProjectAccount,
    Role,
)
from pyboinc.lab.server.hosts.attachments import Attachments
from pyboinc.lab.server.lab_urls import LabUrls

FORMER_URL = "http://192.0.2.1:8080/"
REAL_PROJECT = ProjectAccount("http://127.0.0.1/real/", "1_key")


def accounts(
    bench: LabBench, *projects: AttachedProject, real: ProjectAccount | None = None
) -> list[ProjectAccount]:
    """Return the accounts that the lab lists for a computer that is attached to *projects*."""
    (bench.path / "url").write_text(FORMER_URL)
    urls = LabUrls(bench.path, bench.project.address)
    request = ComputerRequest("", "", "c" * 32, "pc", "127.0.0.1", 2, "", "auto", projects, 0.0)
    return bench.call(
        Attachments(bench.project, bench.batches, urls, real).accounts_for, request, URL
    )


@pytest.mark.parametrize(
    ("url", "is_managed", "roles"),
    [
        (URL + "{open}/", True, [Role.FINISH]),
        (URL + "{retired}/", True, [Role.DETACH]),
        (URL + "pyboinc_0123abcd/", True, [Role.DETACH]),
        (FORMER_URL + "{lab}/", True, [Role.DETACH]),
        (FORMER_URL + "{lab}/", False, [Role.FINISH]),
        ("http://192.0.2.2/pyboinc_0123abcd/", False, []),  # not this lab's, so not listed
        ("http://192.0.2.2/other/", True, []),
    ],
)
def test_other_projects_are_left(bench: LabBench, url: str, is_managed: bool, roles: list) -> None:
    """Earlier releases made a project for each batch, and a lab may have had another address.

    In *url*, {open} is the name of an unfinished batch, {retired} that of a closed one, and {lab}
    that of the lab's own project.
    """
    unfinished = bench.submit("ann", 1)
    retired = bench.submit("ann", 0)
    bench.call(retired.retire)
    url = url.format(open=unfinished.name, retired=retired.name, lab=bench.project.name)
    own, *others = accounts(bench, AttachedProject(url, 1, is_managed, False))
    assert (own.url, own.role) == (f"{URL}{bench.project.name}/", Role.WORK)
    assert [(other.url, other.role) for other in others] == [(url, role) for role in roles]


def test_computers_move_to_a_real_project_after_the_labs_own_jobs(bench: LabBench) -> None:
    batch = bench.submit("ann", 1)
    assert [account.role for account in accounts(bench, real=REAL_PROJECT)] == [
        Role.WORK,
        Role.WORK,
    ]
    bench.call(batch.backend.cancel)
    own, real = accounts(bench, real=REAL_PROJECT)
    assert (own.role, real) == (Role.FINISH, REAL_PROJECT)


def test_both_kinds_of_request_find_one_computer(bench: LabBench) -> None:
    """A computer's request for its accounts and its scheduler request must find the same host."""
    accounts(bench)
    # The client's owner has hidden its name in scheduler requests.
    bench.client(cpid="c" * 32, domain_name="").ask()
    accounts(bench)
    (host,) = bench.project.computers.registry.all_hosts()
    assert host.name == "pc#1"
    host.is_removed = True
    assert [account.role for account in accounts(bench, real=REAL_PROJECT)] == [
        Role.DETACH,
        Role.DETACH,
    ]


def test_computer_rests_in_an_idle_lab_until_there_are_jobs(bench: LabBench) -> None:
    client = bench.client(cpid="c" * 32)

    def must_update() -> bool:
        own = AttachedProject(f"{URL}{bench.project.name}/", client.hostid, True, False)
        return accounts(bench, own)[0].must_update

    assert "<next_rpc_delay>5<" in client.ask()
    bench.wait(3601.0)
    assert "<next_rpc_delay>60<" in client.ask()
    bench.wait(59.0)
    assert not must_update()
    bench.wait(59.0)
    assert must_update(), "it has missed a request"
    client.ask()
    bench.submit("ann", 1)
    assert must_update()
    assert "<next_rpc_delay>5<" in client.ask()
    assert not must_update()
