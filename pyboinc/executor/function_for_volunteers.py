"""Prepares a function of the user's program, and its calls, for volunteers' computers.

Volunteers import the script and then load two pickles from the function's archive: the *variables*
that the function uses, and the *definitions* (functions and classes) that its calls refer to.  Each
call is also encoded for a local fork of the program, so that a *trial* can compare the two.
"""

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

from pyboinc.codec.class_checks import is_result_class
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

_NUMBER_TYPES = frozenset({int, float, complex, bool, type(None)})

_PICKLED_NAME_PATTERN = re.compile(rb"\x8c[\0-\xff](\w+)[\w.]*\x94")
"""Matches short strings in a pickle (SHORT_BINUNICODE, then MEMOIZE), module names among them."""


@dataclass(eq=False)
class SentCall(Call):
    """A call encoded for volunteers."""

    large_values: Mapping[str, LargeValue] = field(default_factory=dict)
    """The separately encoded values that the call refers to."""
    files: Collection[str] = ()
    """The files whose paths appear in its arguments."""
    local_call: Call | None = None
    """The same call, encoded for a local fork of the program."""


class FunctionForVolunteers(ProgramFunction):
    """A function together with everything that volunteers need to call it."""

    runner_class = TrialRunner

    computers = "volunteers' computers"
    """How messages to the user refer to the destination."""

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
        """Release nothing: later calls may need these objects for a new archive."""

    def copy_program(self) -> None:
        """Fork the copy of the program for trials; only Linux supports this."""
        if LINUX:
            super().copy_program()

    def pickle_definitions(self) -> None:
        """Pickle the functions and classes that calls refer to, and the package settings."""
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
        """Return the classes whose instances appear in arguments or results."""
        return [*self.encoder.classes(), *self._result_classes]

    def _installed_classes(self) -> list[type]:
        """Return the subset of :meth:`classes` that installed packages define.

        Plain result records, such as SciPy's, are omitted: volunteers' computers know them already,
        and their module may differ between versions of a package.
        """
        classes = dict.fromkeys(self.classes())
        return [cls for cls in classes if not (is_users(cls.__module__) or is_result_class(cls))]

    def packages(self) -> list[str]:
        """Return the installed packages that the function, its variables and its calls need."""
        pickles = self.pickled_variables + self.pickled_definitions
        names = {name.decode() for name in _PICKLED_NAME_PATTERN.findall(pickles)}
        names |= self.reached.packages | self.encoder.packages
        names -= {"pyboinc", *sys.stdlib_module_names}
        return sorted(name for name in names if not is_users(name) and name in sys.modules)

    def sent_variables(self) -> dict[tuple[str, str], Any]:
        """Return the variables that are sent, keyed by ``(module, name)``."""
        variables = dict(self.reached.variables)
        for name in self.unsent_variables:
            variables.pop(name, None)
        return variables | self.package_settings

    def add_package_settings(self, names: Iterable[tuple[str, str]]) -> bool:
        """Also send these ``(module, variable)`` pairs; return whether any of them is new."""
        settings = {(module, name): getattr(sys.modules[module], name) for module, name in names}
        are_new = not settings.keys() <= self.package_settings.keys()
        self.package_settings |= settings
        self.pickle_definitions()
        return are_new

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode calls now, as the program may change the arguments later."""
        arguments = list(arguments)
        self.encoder.begin_calls()
        unwrapped, bound_arguments, bound_keywords = unwrap(function)
        # A different function object with the same code, such as a closure, is sent with the call.
        own_function = None if unwrapped is self._unwrapped_function else unwrapped
        names_before = self.encoder.name_count()
        local_calls = super().encode_calls(function, arguments)
        sent_calls: list[Call] = []
        for call, (positional, keywords) in zip(local_calls, arguments, strict=True):
            all_arguments = (*bound_arguments, *positional), {**bound_keywords, **keywords}
            sent_calls.append(self._encode_for_volunteers(call, own_function, all_arguments))
        if self.encoder.name_count() > names_before:
            self.pickle_definitions()
        return sent_calls

    def _encode_for_volunteers(
        self, local_call: Call, own_function: Any, arguments: Arguments
    ) -> SentCall:
        """Re-encode *local_call* for volunteers; on failure, set the error on its future."""
        sent = SentCall(
            local_call.content, local_call.key, local_call.future, local_call=local_call
        )
        positional, _ = arguments
        if _NUMBER_TYPES.issuperset(map(type, positional)) and positional == local_call.content:
            return sent  # fast path: most calls have only numbers as arguments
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
        """Allow volunteers to return the classes that appear in *result*, a local call's result."""
        encoder = CallEncoder(self.program.job_directory)
        with suppress(EncodeError):  # the trial reports this error to the user
            encoder.encode(None, ((result,), {}), [], self.name)
            self._result_classes = encoder.classes()
            self.pickle_definitions()
