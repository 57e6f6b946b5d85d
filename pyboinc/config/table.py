"""Declares every setting, with its name, parser, default and help text.

The flag (``--seed 7``), the environment variable (PYBOINC_SEED), the key in ``pyboinc.toml`` and
the tables in the documentation are all derived from :data:`SETTINGS`.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, NamedTuple

from pyboinc.config import limits, readers
from pyboinc.faults.latency import Latency
from pyboinc.typed import quantities


@dataclass(frozen=True, slots=True)
class Setting:
    """The declaration of one setting."""

    name: str
    #: Parses a string or a Python value; raises ValueError if it is invalid.
    read: readers.Reader
    default: Any
    help: str
    #: The placeholder for the value in help texts; empty for a flag that takes no value.
    metavar: str = ""
    #: Whether the flag may be repeated, in which case the values are joined with commas.
    multiple: bool = False
    #: The environment variables to use instead of PYBOINC_<NAME>, in order of precedence.
    environment: tuple[str, ...] = ()
    #: Whether the setting is allowed in pyboinc.toml; settings meant for a single run are not.
    in_file: bool = True
    #: Whether PyBOINC ignores the flag if the user's program defines one with the same name.
    yields_to_program: bool = False
    #: Describes the default in words, for cases where the bare value would not be helpful.
    default_text: str = ""

    @property
    def flag(self) -> str:
        """The name on the command line, as in ``--failure-rate``."""
        return "--" + self.name.replace("_", "-")

    @property
    def variables(self) -> tuple[str, ...]:
        """The environment variables; the first one that is not empty wins."""
        return self.environment or ("PYBOINC_" + self.name.upper(),)

    @property
    def is_flag(self) -> bool:
        """Whether the setting is a switch that takes no value."""
        return not self.metavar

    def default_value(self) -> Any:
        """Return the default, calling it first if it is a function."""
        return self.default() if callable(self.default) else self.default

    @property
    def default_in_words(self) -> str:
        """The default as help texts show it."""
        return self.default_text or readers.format_value(self.default_value())


class GivenValue(NamedTuple):
    """An unparsed value, together with its source."""

    value: object
    origin: str
    """The source in short form, as ``pyboinc config`` shows it."""
    place: str
    """The exact location, for error messages."""


def count_cores() -> int:
    """Return the number of processor cores that this process may use."""
    try:
        return len(os.sched_getaffinity(0))
    except (AttributeError, OSError):  # macOS, or a sandbox that forbids it
        return os.cpu_count() or 1


def _limit(name: str, metavar: str, help: str) -> Setting:  # noqa: A002  # named as in Setting
    default = getattr(limits.Limits(), name)
    return Setting(name, limits.LIMIT_READERS[name], default, help, metavar)


SETTINGS: tuple[Setting, ...] = (
    Setting(
        "backend",
        readers.word,
        None,
        "where the jobs run: local, lab, boinc, or one from an installed package",
        "NAME",
        default_text="boinc if project_dir is given, else local",
    ),
    Setting(
        "lab",
        readers.boolean,
        False,
        "send the jobs to the lab that you have joined (pyboinc join)",
        yields_to_program=True,
    ),
    Setting(
        "project_dir",
        readers.directory,
        None,
        "the directory of the BOINC project",
        "DIR",
        environment=("PYBOINC_DIR", "BOINC_PROJECT_DIR"),
        default_text="none",
    ),
    Setting(
        "app",
        readers.word,
        "pyboinc",
        "the name of the application at the BOINC project",
        "NAME",
    ),
    Setting(
        "batch_user",
        readers.word,
        None,
        "whose batch it is at the BOINC project: a user's e-mail address or number",
        "USER",
        default_text="the account with your login name, if it may submit jobs",
    ),
    Setting(
        "project_timeout",
        readers.positive_number(315_360_000, quantities.SECONDS),
        None,
        "how long a master waits for a BOINC project whose database does not answer",
        "SECONDS",
        default_text="until it does",
    ),
    Setting(
        "signing_key",
        readers.file,
        None,
        "the private key that slaves for volunteers are signed with",
        "FILE",
        default_text="none: pyboinc sign does it",
    ),
    Setting(
        "seed",
        readers.whole_number(0, 2**63 - 1),
        None,
        "the seed of every fault and delay",
        "N",
        default_text="drawn once for a job directory",
    ),
    Setting(
        "failure_rate",
        readers.probability,
        0.0,
        "the probability that an instance fails, by the documented mix",
        "P",
    ),
    Setting(
        "fault",
        readers.faults,
        MappingProxyType({}),
        "the probability of each kind of fault, on top of the failure rate",
        "KIND=P,...",
        multiple=True,
        environment=("PYBOINC_FAULT", "PYBOINC_FAULTS"),
        default_text="none",
    ),
    Setting(
        "latency",
        readers.latency,
        Latency(),
        "the delay of a result in seconds: 0.5, uniform:0.1,2, exponential:0.5,"
        " lognormal:MU,SIGMA or weibull:SHAPE,SCALE",
        "SECONDS",
    ),
    Setting(
        "workers",
        readers.whole_number(1, 1_000),
        count_cores,
        "how many slaves run at once on this computer",
        "N",
        default_text="the number of cores; none where real clients work",
    ),
    Setting(
        "hosts",
        readers.whole_number(1, 1_000_000),
        20,
        "how many emulated volunteers' computers",
        "N",
    ),
    Setting(
        "boinc_clients",
        readers.whole_number(0, 64),
        0,
        "how many real BOINC clients are started to do the work",
        "N",
    ),
    Setting(
        "serve",
        readers.address,
        None,
        "the address where real BOINC clients find the emulated project",
        "HOST:PORT",
        default_text="none; 127.0.0.1:0 with boinc_clients",
    ),
    Setting(
        "public_url",
        readers.url,
        None,
        "where clients elsewhere find the served project, if a proxy leads them to it",
        "URL",
        default_text="the address that it is served at",
    ),
    Setting(
        "tls_certificate",
        readers.file,
        None,
        "the certificate of the served project, which then speaks HTTPS",
        "FILE",
        default_text="none: HTTP",
    ),
    Setting(
        "tls_key",
        readers.file,
        None,
        "the private key of that certificate",
        "FILE",
        default_text="in the certificate's file",
    ),
    Setting(
        "isolation",
        readers.choice("auto", "fork", "spawn"),
        "auto",
        "how a slave's process is made: auto, fork (quick) or spawn (a fresh interpreter)",
        "HOW",
    ),
    _limit("quorum", "N", "how many instances of a job must agree on its output"),
    _limit("max_errors", "N", "a job fails when more than so many of its instances failed"),
    _limit("delay_bound", "SECONDS", "how long an instance may take until it is reported"),
    _limit("priority", "N", "jobs of a larger priority go first"),
    _limit("memory", "BYTES", "how much memory an instance may use"),
    _limit("disk", "BYTES", "how much disk an instance may use"),
    _limit("fpops", "N", "the estimated number of floating-point operations of an instance"),
    Setting(
        "max_output",
        readers.whole_number(1, 2**40, quantities.BYTES),
        64_000_000,
        "the largest output that is accepted, in bytes",
        "BYTES",
    ),
    Setting(
        "include",
        readers.file_names,
        (),
        "more files that the slave needs: names or patterns in the job directory",
        "PATTERN",
        multiple=True,
        default_text="none",
    ),
    Setting(
        "fresh",
        readers.boolean,
        False,
        "set the jobs of earlier runs aside and start anew",
        in_file=False,
    ),
    Setting(
        "keep_results",
        readers.boolean,
        False,
        "do other jobs than earlier runs, and keep the results of these for later",
        in_file=False,
    ),
    Setting(
        "accept_changes",
        readers.boolean,
        False,
        "keep the results of earlier runs although the slave was changed",
        in_file=False,
    ),
    Setting(
        "accept_copy",
        readers.boolean,
        False,
        "go on in a copy of a job directory: the original is gone, or not used any more",
        in_file=False,
    ),
    Setting("quiet", readers.boolean, False, "say nothing but errors"),
    Setting("no_progress", readers.boolean, False, "show no progress"),
    Setting(
        "verbose",
        readers.boolean,
        False,
        "show on stderr what each process does, and log each job",
        yields_to_program=True,
    ),
)

BY_NAME: dict[str, Setting] = {setting.name: setting for setting in SETTINGS}
BY_FLAG: dict[str, Setting] = {setting.flag: setting for setting in SETTINGS}
BY_VARIABLE: dict[str, Setting] = {
    variable: setting for setting in SETTINGS for variable in setting.variables
}
