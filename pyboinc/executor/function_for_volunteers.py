"""A function of the user's program as volunteers get it, and its calls."""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock
from typing import Any

from pyboinc.codec.registry import is_result_class
from pyboinc.errors import EncodeError
from pyboinc.executor.call_encoder import CallEncoder, LargeValue
from pyboinc.executor.local_runner import TrialRunner
from pyboinc.executor.program_calls import Arguments, Call
from pyboinc.executor.program_files import ProgramFiles
from pyboinc.executor.program_function import ProgramFunction
from pyboinc.executor.program_state import pickle_with_variables
from pyboinc.executor.unwrapping import unwrap
from pyboinc.reuse.object_keys import Reached, is_users
from pyboinc.slave.calls.random_streams import generators_in, state_digest
from pyboinc.worker.processes import LINUX

_NUMBERS = frozenset({int, float, complex, bool, type(None)})

_PICKLED_NAME = re.compile(rb"\x8c[\0-\xff](\w+)[\w.]*\x94")
"""Finds short texts in a pickle; the names of modules are among them."""


@dataclass(eq=False)
class SentCall(Call):
    """A call for volunteers."""

    large_values: Mapping[str, LargeValue] = field(default_factory=dict)
    """The large values that it names."""
    files: Collection[str] = ()
    """The files that its arguments name."""
    local_call: Call | None = None
    """The same call for a copy of the program."""


class FunctionForVolunteers(ProgramFunction):
    """A function with what volunteers need to call it; a copy of the program tries some calls."""

    runner_class = TrialRunner

    computers = "volunteers' computers"
    """Where the calls go, for messages."""

    def __init__(
        self,
        function: Callable[..., Any],
        directory: Path,
        initializer: Callable[[], object] | None,
        number: int,
        call_counts: Counter[bytes],
    ) -> None:
        super().__init__(function, directory, initializer, number, call_counts)
        self.encoder = CallEncoder(str(directory))
        self.program = ProgramFiles(str(directory))
        self._unwrapped_function, _, _ = unwrap(function)
        self.pickled_variables, self.unsent_variables = pickle_with_variables(
            (self._unwrapped_function, initializer), self.reached, str(directory)
        )
        #: variables of installed packages, by module and name
        self.package_settings: dict[tuple[str, str], Any] = {}
        self._result_classes: list[type] = []
        self._pickle_lock = Lock()
        self.pickled_definitions = b""
        self.pickle_definitions()

    def release_objects(self) -> None:
        """Keep all: archives are packed as long as calls come."""

    def copy_program(self) -> None:
        """Make a copy of the program where that is possible; elsewhere no call is tried."""
        if LINUX:
            super().copy_program()

    def pickle_definitions(self) -> None:
        """Pickle the functions and classes that calls name, and the package settings."""
        with self._pickle_lock:
            definitions, reached = dict(self.encoder.definitions), Reached()
            reached.add(definitions, "")
            for sent_with_function in self.reached.variables:
                reached.variables.pop(sent_with_function, None)
            reached.variables.update(self.package_settings)
            self.pickled_definitions, _ = pickle_with_variables(
                (definitions, self._installed_classes()), reached, self.program.job_directory
            )

    def classes(self) -> list[type]:
        """Return the classes whose objects calls hold or return."""
        return [*self.encoder.classes(), *self._result_classes]

    def _installed_classes(self) -> list[type]:
        """Return those of these classes that installed packages define.

        Mere records, such as scipy's results, are left out: hosts know them, and each version of a
        package may have them in another module.
        """
        classes = dict.fromkeys(self.classes())
        return [cls for cls in classes if not (is_users(cls.__module__) or is_result_class(cls))]

    def packages(self) -> list[str]:
        """Return the installed packages that the function, its variables and its calls need."""
        pickles = self.pickled_variables + self.pickled_definitions
        names = {name.decode() for name in _PICKLED_NAME.findall(pickles)}
        names |= self.reached.packages | self.encoder.packages
        installed = {name for name in names if not is_users(name)}
        return sorted(installed & sys.modules.keys() - sys.stdlib_module_names - {"pyboinc"})

    def sent_variables(self) -> dict[tuple[str, str], Any]:
        """Return the variables that travel, by module and name."""
        variables = dict(self.reached.variables)
        for name in self.unsent_variables:
            variables.pop(name, None)
        return variables | self.package_settings

    def add_package_settings(self, names: Iterable[tuple[str, str]]) -> bool:
        """Send these variables of installed packages, too; return whether any of them is new.

        A name has the module and the variable.
        """
        settings = {(module, name): getattr(sys.modules[module], name) for module, name in names}
        are_new = not settings.keys() <= self.package_settings.keys()
        self.package_settings |= settings
        self.pickle_definitions()
        return are_new

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode calls now, as the program may change the arguments later."""
        arguments = list(arguments)
        self.encoder.begin_calls()
        unwrapped, first_arguments, first_keywords = unwrap(function)
        # Another one has the same code, and other variables.
        own_function = None if unwrapped is self._unwrapped_function else unwrapped
        names_before = self.encoder.name_count()
        local_calls = super().encode_calls(function, arguments)
        sent_calls: list[Call] = []
        for call, (positional, keywords) in zip(local_calls, arguments, strict=True):
            whole = (*first_arguments, *positional), {**first_keywords, **keywords}
            sent_calls.append(self._encode_for_volunteers(call, own_function, whole))
        if self.encoder.name_count() > names_before:
            self.pickle_definitions()
        return sent_calls

    def _encode_for_volunteers(
        self, local_call: Call, own_function: Any, arguments: Arguments
    ) -> SentCall:
        """Return *local_call*, which is for a copy of the program, as it travels to volunteers."""
        sent = SentCall(
            local_call.content, local_call.key, local_call.future, local_call=local_call
        )
        positional, _ = arguments
        if _NUMBERS.issuperset(map(type, positional)) and positional == local_call.content:
            return sent  # most calls have numbers alone
        try:
            generators = generators_in(arguments) if local_call.has_own_streams else []
            states = list(map(state_digest, generators))
            sent.content, sent.large_values = self.encoder.encode(
                own_function, arguments, states, self.name
            )
            sent.files = self.encoder.files
        except EncodeError as error:
            if not sent.future.done():
                sent.future.set_exception(error)
        return sent

    def allow_classes_in(self, result: Any) -> None:
        """Accept the classes of objects in *result*, which a call has returned here, from hosts."""
        encoder = CallEncoder(self.program.job_directory)
        with suppress(EncodeError):  # the trial as a volunteer's call tells the user
            encoder.encode(None, ((result,), {}), [], self.name)
            self._result_classes = encoder.classes()
            self.pickle_definitions()
