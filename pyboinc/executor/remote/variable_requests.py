"""Decides whether a call gets an environment variable that it has missed on its host.

As with files, only a private host gets one on request, and never one that may be secret.
``sys.argv`` counts as a variable.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from pyboinc.archive.credential_guard import CredentialSearch
from pyboinc.credentials import environment, may_be_random_key, may_name_a_credential
from pyboinc.executor.call_reads import ARGUMENTS, Dependency
from pyboinc.executor.remote.packing.requirements import Requirements, environment_of
from pyboinc.master.caller import program_arguments
from pyboinc.messages.formatting import shell_quote
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.calls.unsent_variables import COMMAND_LINE


@dataclass
class VariableRequests:
    """Handles the requests of one function's calls.  All its later jobs get what is *granted*."""

    are_hosts_private: bool
    granted: set[str] = field(default_factory=set, init=False)

    def grant(self, names: Iterable[str], sent_with: Requirements) -> list[str]:
        """Return the allowed ones among the *names*, which a job *sent_with* others has missed."""
        missed = set(names).difference(_names_sent(sent_with))
        allowed = sorted(filter(_is_harmless, missed)) if self.are_hosts_private else []
        self.granted.update(allowed)
        return allowed

    def are_all_in(self, requirements: Requirements) -> bool:
        return not self.granted or self.granted <= _names_sent(requirements)

    def add_to(self, requirements: Requirements) -> Requirements:
        """Return *requirements* with the granted variables.  Packing computes their states."""
        reads = dict.fromkeys(map(_dependency_on, sorted(self.granted)), "")
        return replace(
            requirements,
            reads=requirements.reads | reads,
            sends_arguments=requirements.sends_arguments or COMMAND_LINE in self.granted,
        )


def _dependency_on(name: str) -> Dependency:
    return ARGUMENTS if name == COMMAND_LINE else Dependency(ReadKind.ENVIRONMENT, name)


def _names_sent(requirements: Requirements) -> set[str]:
    arguments = [COMMAND_LINE] if requirements.sends_arguments else []
    return {*environment_of(requirements), *arguments}


def _is_harmless(name: str) -> bool:
    if name == COMMAND_LINE:
        value = shell_quote(*program_arguments())
        options = (word.partition("=")[0] for word in program_arguments() if word.startswith("-"))
        labels = [option.replace("-", "_") for option in options]
    elif name in environment() and name != "HOME" and not name.startswith("PYBOINC_"):
        value = environment()[name]
        labels = [name]
    else:
        return False
    has_credential = any(CredentialSearch().in_value(name, name, value, name))
    return not (
        has_credential or may_be_random_key(value) or any(map(may_name_a_credential, labels))
    )
