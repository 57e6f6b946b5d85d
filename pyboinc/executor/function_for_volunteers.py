"""Prepares a function of the user's program, and its calls, for volunteers' computers.

Volunteers import the script and then load two pickles from the function's archive: the *variables*
that the function uses, and the *definitions* (functions and classes) that its calls refer to.  Each
call is encoded twice, for volunteers and for a local fork, so that a test can compare the two.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from threading import Lock
from typing import Any

from pyboinc.codec.class_checks import is_result_class
from pyboinc.errors import EncodeError
from pyboinc.executor.call_encoder import CallEncoder, LargeValue
from pyboinc.executor.function_snapshot import FunctionSnapshot, LiveFunction
from pyboinc.executor.program_calls import Arguments, Call
from pyboinc.executor.program_files import ProgramFiles
from pyboinc.executor.surroundings import find_dependencies
from pyboinc.executor.unwrapping import split_callable
from pyboinc.executor.variable_pickler import VariableName, names_in_pickle, pickle_with_variables
from pyboinc.reuse.object_keys import is_users
from pyboinc.slave.calls.random_generators import generators_in
from pyboinc.slave.calls.random_streams import state_digest

_NUMBER_TYPES = frozenset({int, float, complex, bool, type(None)})


@dataclass(eq=False, kw_only=True)
class VolunteerCall(Call):
    """A call encoded for volunteers."""

    local_call: Call
    """The same call, encoded for a local fork of the program."""
    large_values: Mapping[str, LargeValue] = field(default_factory=dict)
    """The separately encoded values that the call refers to."""
    files: Collection[str] = ()
    """The files whose paths appear in its arguments."""


class FunctionForVolunteers(FunctionSnapshot):
    """A function together with everything that volunteers need to call it."""

    def __init__(self, live: LiveFunction, number: int, call_counts: Counter[bytes]) -> None:
        super().__init__(live, number, call_counts)
        self.live = live  # kept, because later calls may need a new archive
        self.program = ProgramFiles(str(live.directory))
        self.encoder = CallEncoder(str(live.directory))
        self.package_settings: dict[VariableName, Any] = {}
        """Variables of installed packages that the program has changed."""
        self._plain_function, _, _ = split_callable(live.function)
        self._result_classes: list[type] = []
        self.pickled_variables, self.unsent_variables = pickle_with_variables(
            (self._plain_function, live.initializer), live.dependencies, str(live.directory)
        )
        self._pickle_lock = Lock()  # the program's thread and the master's both add definitions
        self._update_definitions()

    def classes(self) -> list[type]:
        """Return the classes whose instances appear in arguments or results."""
        return [*self.encoder.classes(), *self._result_classes]

    def packages(self) -> list[str]:
        """Return the installed packages that the function, its variables and its calls need."""
        names = names_in_pickle(self.pickled_variables + self.pickled_definitions)
        names |= self.live.dependencies.packages | self.encoder.packages
        names -= {"pyboinc", *sys.stdlib_module_names}
        return sorted(name for name in names if not is_users(name) and name in sys.modules)

    def sent_variables(self) -> dict[VariableName, Any]:
        variables = self.live.dependencies.variables
        sent = {name: variables[name] for name in variables if name not in self.unsent_variables}
        return sent | self.package_settings

    def add_package_settings(self, names: Iterable[VariableName]) -> bool:
        """Also send these variables of installed packages; return whether any of them is new."""
        count_before = len(self.package_settings)
        for module, name in names:
            self.package_settings[module, name] = getattr(sys.modules[module], name)
        self._update_definitions()
        return len(self.package_settings) > count_before

    def allow_classes_in(self, result: Any) -> None:
        """Allow volunteers to return the classes that appear in *result*, a local call's result."""
        encoder = CallEncoder(self.program.job_directory)
        with suppress(EncodeError):  # the comparison with a volunteer's result reports this
            encoder.encode(((result,), {}), self.name)
            self._result_classes = encoder.classes()
            self._update_definitions()

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode one call per item of *arguments* now, before the program can mutate them."""
        arguments = list(arguments)
        plain_function, bound_arguments, bound_keywords = split_callable(function)
        # A different function object with the same code, such as a closure, is sent with the call.
        variant = None if plain_function is self._plain_function else plain_function
        self.encoder.forget_objects()
        local_calls = super().encode_calls(function, arguments)
        calls: list[Call] = []
        for local_call, (positional, keywords) in zip(local_calls, arguments, strict=True):
            all_arguments = (*bound_arguments, *positional), {**bound_keywords, **keywords}
            calls.append(self._encode_call(local_call, variant, all_arguments))
        if self.encoder.definition_count() > self.definitions_revision:
            self._update_definitions()
        return calls

    def _encode_call(self, local: Call, variant: Any, arguments: Arguments) -> VolunteerCall:
        """Encode a call for volunteers; on failure, set the error on its future."""
        call = VolunteerCall(local.content, local.key, local.future, local_call=local)
        positional, _ = arguments
        if _NUMBER_TYPES.issuperset(map(type, positional)) and positional == local.content:
            return call  # a tuple of numbers needs no encoding, neither locally nor for volunteers
        try:
            generators = generators_in(arguments) if local.needs_reseeding else []
            states = list(map(state_digest, generators))
            encoded = self.encoder.encode(arguments, self.name, variant, states)
            call.content, call.large_values, call.files = encoded
        except EncodeError as error:
            if not call.future.done():
                call.future.set_exception(error)
        return call

    def _update_definitions(self) -> None:
        """Pickle the definitions now, not when they are needed: the program may change them."""
        with self._pickle_lock:
            revision = self.encoder.definition_count()
            definitions = dict(self.encoder.definitions)
            dependencies = find_dependencies(definitions, "")
            for name in self.live.dependencies.variables:  # these are in the other pickle
                dependencies.variables.pop(name, None)
            dependencies.variables.update(self.package_settings)
            # Volunteers already know result records such as SciPy's, in their own version.
            installed_classes = [
                cls
                for cls in dict.fromkeys(self.classes())
                if not (is_users(cls.__module__) or is_result_class(cls))
            ]
            self.pickled_definitions, _ = pickle_with_variables(
                (definitions, installed_classes), dependencies, self.program.job_directory
            )
            self.definitions_revision = revision  # set last: the pickle has at least this many
