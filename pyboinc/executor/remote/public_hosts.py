"""Stops a function whose calls need what *public* hosts do not get, and says what to name.

Such hosts get the code, and only those files that ``include`` or a call's arguments name, or that
hosts have returned.  Only the files that ``outputs`` names are put in place.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Collection, Iterable, Sequence
from itertools import filterfalse

from pyboinc.errors import ConfigurationError
from pyboinc.executor.remote.function_context import FunctionContext
from pyboinc.executor.remote.needed_settings import (
    include_patterns,
    toml_line,
    widen_numbers,
    with_any_numbers,
)
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.patterns.file_patterns import (
    numbered_series,
    with_any_stem,
    with_any_words,
)
from pyboinc.executor.remote.patterns.output_settings import returns_any_file
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.shipping.analysis.send_policy import RequestedBy, has_suspicious_name
from pyboinc.slave.files_left import is_hidden
from pyboinc.utils.messages.formatting import printable_line, shorten_list


class NotNamed(ConfigurationError):
    """Calls on public hosts need something that the user's settings do not name."""

    is_result_complete = False
    """Whether the call that has shown this need not be computed again."""


def require_named(
    context: FunctionContext, archive: FunctionArchive, calls: Sequence[RemoteCall]
) -> None:
    """Raise if a job of *calls* would take a file to public hosts unnamed, or return one."""
    needs = context.needs
    program = needs.program
    requirements = archive.requirements
    extra = (path for call in calls for path in call.extra_paths)
    paths = {*map(program.path_for, [*requirements.paths, *archive.added_files]), *extra}

    def is_unnamed(path: str) -> bool:
        reasons = needs.known.file_reasons.get(path, RequestedBy.GUESS)
        is_withheld = reasons == RequestedBy.RELATED  # and no call is known to need it
        is_of_calls = path in context.function.encoder.use_counts
        is_named = RequestedBy.NAME in reasons or is_of_calls
        return not (is_named or is_withheld or RETURNED_PATHS.is_from_hosts(path))

    inputs = needs.select_data(filter(is_unnamed, paths), is_for_trial=True).sent
    derived = needs.outputs
    written = set(derived.patterns).difference(map(glob.escape, derived.skipped))
    outputs = written if requirements.returns_any_file else set()
    if inputs or outputs:
        similar = needs.known.input_patterns
        patterns = {widen_numbers(with_any_words(pattern)) for pattern in outputs}
        raise NotNamed(_describe(context, inputs, similar, outputs, patterns))


def refusal_of_call(
    context: FunctionContext,
    inputs: Collection[str] = (),
    outputs: Collection[str] = (),
    variables: Collection[str] = (),
) -> NotNamed:
    """Return the error for a call that has missed these *inputs* or *variables* on its host.

    It has written the files *outputs*.  The lines to add also cover the names that differ from
    these in their numbers.  Anything wider is left to the user, since it may match private files.
    """
    similar = set(map(numbered_series, filterfalse(is_hidden, inputs)))
    patterns = set(map(with_any_numbers, outputs))
    text = _describe(context, inputs, similar, outputs, patterns, variables)
    if names := sorted({*inputs, *outputs}):
        wider = context.function.program.name_for_include(with_any_stem(names[0]))
        advice = f'if other calls use other names, write a pattern such as "{wider}"'
        text += f"\n  {printable_line(advice)}"
    if inputs and returns_any_file(context.settings):
        text += "\n  a file that calls only write belongs in outputs instead"
    return NotNamed(text)


def _entries_for_include(needs: Needs, inputs: Iterable[str], similar: Iterable[str]) -> set[str]:
    """Return entries for the *inputs*, and for what the patterns *similar* match except secrets."""
    program = needs.program
    named = set(map(program.name_for_include, inputs))
    others = map(program.name_for_include, needs.select_matches(similar, is_for_trial=True).sent)
    entries = include_patterns({*named, *others}, program.include_root)
    return {*entries, *(name for name in named if has_suspicious_name(os.path.basename(name)))}


def _describe(
    context: FunctionContext,
    inputs: Collection[str],
    similar_inputs: Iterable[str],
    outputs: Collection[str],
    output_patterns: Iterable[str],
    variables: Collection[str] = (),
) -> str:
    program = context.function.program
    used = {
        "reads": map(program.display_name, inputs),
        "writes": map(program.display_name, outputs),
        "reads the variable": variables,
    }
    added = {
        "include": _entries_for_include(context.needs, inputs, similar_inputs),
        "outputs": map(program.display_name, filterfalse(is_hidden, output_patterns)),
        "send_env": variables,
    }
    phrases = [f"{verb} {shorten_list(names)}" for verb in used if (names := sorted(used[verb]))]
    lines = [
        toml_line(setting, dict.fromkeys([*getattr(context.settings, setting), *values]))
        for setting in added
        if (values := sorted(added[setting])) or (setting == "outputs" and outputs)
    ]
    cause = (
        f"{context.function.name}() {' and '.join(phrases)}, but public hosts get and return only "
        "what you name; set this in pyboinc.toml, or in the pool's arguments:"
    )
    text = "\n    ".join([printable_line(cause), *lines])
    if hidden := min(filter(is_hidden, outputs), default=None):
        name = printable_line(program.display_name(hidden))
        text += f"\n  {name} is hidden, and so cannot come back; if you need it, rename it"
    return text
