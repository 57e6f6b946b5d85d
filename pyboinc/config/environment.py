"""Reads settings from environment variables such as ``PYBOINC_SEED=7``, and detects typos.

``PYBOINC_SEDE`` is an error, because it is clear what the user wanted and would not get.  Other
unknown names that resemble ours may belong to another tool, and only get a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from pyboinc.config.table import BY_VARIABLE, SETTINGS, GivenValue
from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import unquoted
from pyboinc.typed.spelling import find_misspelt

_PREFIX = "PYBOINC_"

# Maps what a user may write after PYBOINC_ to the variable that is meant; case is ignored later.
# It has both the settings' names and the variables' own endings: project_dir and DIR.
_VARIABLES_BY_ENDING = {
    **{setting.name: setting.variables[0] for setting in SETTINGS},
    **{name.removeprefix(_PREFIX): name for name in BY_VARIABLE if name.startswith(_PREFIX)},
}

# Prefixes of variables that are not settings.  They are used internally by slave processes,
# `pyboinc replay`, the simulator and our own tests.
_INTERNAL_PREFIXES = (
    "PYBOINC_SLOT",
    "PYBOINC_REPLAY",
    "PYBOINC_SIMULATION",
    "PYBOINC_TEST_",
    "PYBOINC_SOAK_",
)


def _unknown_variables(environ: Mapping[str, str]) -> list[str]:
    foreign = [name for name in environ if not name.startswith(_INTERNAL_PREFIXES)]
    return [name for name in foreign if name not in BY_VARIABLE]


def settings_from_environment(environ: Mapping[str, str]) -> dict[str, GivenValue]:
    """Return the settings given in *environ*; raise for a misspelt ``PYBOINC_`` variable."""
    for variable in _unknown_variables(environ):
        if variable.upper().startswith(_PREFIX):
            suggestion = find_misspelt(variable[len(_PREFIX) :], _VARIABLES_BY_ENDING)
            if suggestion:
                raise ConfigurationError(
                    f"the environment variable {variable} is not a setting; did you mean"
                    f" {_VARIABLES_BY_ENDING[suggestion]}?"
                )
    settings: dict[str, GivenValue] = {}
    for variable, setting in BY_VARIABLE.items():
        text = unquoted(environ.get(variable, ""))
        if text and setting.name not in settings:
            settings[setting.name] = GivenValue(text, variable, variable)
    return settings


def notes_on_variables(environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each unknown variable that seems to be meant for PyBOINC."""
    for variable in _unknown_variables(environ):
        if "PYBOINC" in variable.upper() or find_misspelt(variable.partition("_")[0], ["PYBOINC"]):
            suggestion = find_misspelt(variable, BY_VARIABLE)
            hint = f" (did you mean {suggestion}?)" if suggestion else ""
            yield (
                f"the environment variable {variable} is not a setting{hint}; pyboinc config"
                " shows the settings"
            )
