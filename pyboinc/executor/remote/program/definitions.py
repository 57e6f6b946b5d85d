"""Pickles the functions and classes that the arguments of a function's calls refer to.

Code reaches a host only in a signed archive, never in a job's input.  For example, the call
``pool.submit(fit, model=lambda x: SLOPE * x)`` has only a name in place of the lambda.  The lambda
is a *definition*, and goes into the archive together with the variable ``SLOPE``.

The calls of one job share a closure or a class-based decorator that they receive.  Such a decorator
cannot hold a random generator, and may lack the ``__name__`` that ``update_wrapper`` gave it.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable
from subprocess import CompletedProcess
from threading import Lock
from types import FunctionType
from typing import Any

from pyboinc import codec
from pyboinc.codec.class_checks import is_result_class, result_package
from pyboinc.executor.local.dependency_hashes import find_dependencies
from pyboinc.executor.local.function_snapshot import LiveFunction
from pyboinc.executor.remote.program.call_encoder import CallEncoder
from pyboinc.executor.remote.program.definition_registry import LoadedClassRegistry
from pyboinc.executor.remote.program.replaced_functions import describe_functions, describe_numbers
from pyboinc.executor.remote.program.separate_values import PickledVariables, pickle_variables
from pyboinc.executor.value_store import is_large_array
from pyboinc.executor.variable_pickler import VariableName, origins_of_imports
from pyboinc.reuse.keys.object_keys import Dependencies, is_users_module
from pyboinc.slave.call_format import CALLS_BUDGET
from pyboinc.slave.program import names_in


class Definitions:
    """The definitions that *encoder* has found so far in the calls of one function."""

    pickled: PickledVariables
    """The definitions, together with the ``sent_variables`` that they use."""
    revision: int
    """How many definitions are pickled.  An archive of a lower revision is out of date."""
    functions: Collection[FunctionType]
    """The functions that the definitions refer to, directly or not."""
    sent_variables: dict[VariableName, Any]
    unsent_variables: dict[VariableName, Any]
    """The user's variables that the definitions use, but that cannot be pickled."""

    def __init__(self, live: LiveFunction, encoder: CallEncoder) -> None:
        self._dependencies = live.dependencies
        self._encoder = encoder
        self._result_classes: list[type] = []
        self._examined_classes: set[type] = set()
        self._methods: dict[VariableName, FunctionType] = {}  # of those classes
        self.packages: set[str] = set()
        """The packages that the function, the definitions and the arguments' methods use."""
        self.unbound_names: set[str] = set()
        """The built-ins that this code uses, and the modules that it imports only when called."""
        self._lock = Lock()  # the program's thread and the master's both add definitions
        self.package_settings: dict[VariableName, Any] = {}
        """Variables of installed packages that the program has changed."""
        self.imported_values = describe_functions(live.dependencies.named_functions)
        """Descriptions of the functions and numbers that hosts import, rather than receive."""
        self.imports: dict[str, list[str]] = {}
        """The origin of each imported name that calls use, as ``["scipy.special", "comb"]``."""
        self._pickle()

    def update(self) -> None:
        """Add the definitions of the calls that have just been encoded."""
        if self._encoder.definition_count() > self.revision:
            self._encoder.freeze_changed_functions()
            self._pickle()

    def classes(self) -> list[type]:
        """Return the classes that occur in the calls' arguments, or in the result of the trial."""
        # A solver's wrapper often ends with `return subprocess.run(...)`, which no trial may reach.
        usual = [CompletedProcess] if "subprocess" in self._dependencies.modules else []
        return list(dict.fromkeys([*self._encoder.classes(), *self._result_classes, *usual]))

    def add_package_settings(self, names: Iterable[VariableName]) -> bool:
        """Also send these variables of installed packages; return whether any of them is new."""
        count_before = len(self.package_settings)
        for module, name in names:
            self.package_settings[module, name] = getattr(sys.modules[module], name)
        self._pickle()
        return len(self.package_settings) > count_before

    def allow_classes_in(self, result: Any) -> None:
        """Allow hosts to return the classes that appear in *result*, a local call's result."""
        registry = _ResultRegistry()
        if codec.try_encode(result, registry, CALLS_BUDGET):  # else the trial reports it
            self._result_classes = list(registry.by_class)
            self._pickle()

    def installed_result_classes(self) -> list[str]:
        """Return the names of the libraries' classes that a trial's result has contained."""
        return sorted(
            f"{cls.__module__}.{cls.__qualname__}"
            for cls in self._result_classes
            if cls is not CompletedProcess
            and not (is_users_module(cls.__module__) or result_package(cls.__module__))
        )

    def adopt_findings(self, tried: Definitions) -> None:
        """Copy the result classes and package settings that an earlier pool's trial found."""
        self._result_classes = tried._result_classes
        self.add_package_settings(tried.package_settings)

    def _examine_new_classes(self) -> None:
        """Record the methods of the user's classes in the arguments, and the numbers they read.

        These variables are not sent.  It is unknown which methods the calls use, and the rest may
        refer to large or private data.  So the trial only checks that hosts import equal values.
        """
        for cls in self._encoder.classes():
            if cls in self._examined_classes or not is_users_module(cls.__module__):
                continue
            self._examined_classes.add(cls)
            dependencies = find_dependencies(cls, "")
            class_names = {(base.__module__, base.__qualname__) for base in cls.__mro__}
            methods = {
                (module, name): function
                for (module, name), function in dependencies.named_functions.items()
                if (module, name.rpartition(".")[0]) in class_names
            }
            self._methods |= methods
            unsent = dependencies.variables.keys() - self._dependencies.variables.keys()
            descriptions = describe_functions(methods) | describe_numbers(unsent)
            self.imported_values = descriptions | self.imported_values

    def _find_packages(self, dependencies: Dependencies) -> None:
        """Record the packages that the function, the definitions and their methods use.

        A method counts only if reachable code mentions its name.  For example, an unused
        ``Model.plot`` does not make hosts need matplotlib.
        """
        mentioned = {"__call__", *self._encoder.method_names}
        unused = dict(self._methods)
        pending = [self._dependencies, dependencies]
        while pending:
            found = pending.pop()
            # These are new sets, because another thread may be reading the old ones.
            self.packages = self.packages | found.packages
            self.unbound_names = self.unbound_names | found.unbound_names
            mentioned.update(*(names_in(function.__code__) for function in found.functions))
            used = [(module, name) for module, name in unused if name.split(".")[-1] in mentioned]
            if used:
                pending.append(find_dependencies([unused.pop(key) for key in used], ""))

    def _installed_classes(self) -> list[type]:
        """Return the classes of installed packages that arguments and results may contain.

        Result classes, such as SciPy's, are excluded, because each host uses its own version.
        """
        return [
            cls
            for cls in dict.fromkeys(self.classes())
            if not (is_users_module(cls.__module__) or is_result_class(cls))
        ]

    def _pickle(self) -> None:
        """Pickle the definitions now, not when they are needed: the program may change them."""
        with self._lock:
            revision = self._encoder.definition_count()
            definitions = dict(self._encoder.definitions)
            self._examine_new_classes()
            dependencies = find_dependencies(definitions, "", self._dependencies.names_read)
            self.functions = dependencies.functions
            self._find_packages(dependencies)
            named_functions = describe_functions(dependencies.named_functions)
            self.imported_values = named_functions | self.imported_values
            self.imports = origins_of_imports(dependencies.names_read)

            for name in self._dependencies.variables:  # these are pickled with the function
                dependencies.variables.pop(name, None)
            dependencies.variables.update(self.package_settings)
            contents = definitions, self._installed_classes()
            self.pickled = pickle_variables(contents, dependencies, self._encoder.values)

            unsent = self.pickled.unpicklable
            self.sent_variables = {
                name: value for name, value in dependencies.variables.items() if name not in unsent
            }
            self.unsent_variables = {
                (module, name): dependencies.variables[module, name]
                for module, name in unsent
                if is_users_module(module)
            }
            # Set this last, so that another thread never sees a revision newer than the pickle.
            self.revision = revision


class _ResultRegistry(LoadedClassRegistry):
    """Finds the classes in a result, without copying its large arrays."""

    def __init__(self) -> None:
        super().__init__({})
        self._arrays: dict[str, Any] = {}

    def persistent_id(self, item: Any) -> str | None:
        if not is_large_array(item) or item.dtype.hasobject:
            return None
        self._arrays[str(id(item))] = item
        return str(id(item))

    def persistent_load(self, name: str) -> Any:
        return self._arrays[name]
