"""Encodes and decodes the inputs and outputs of jobs, loading the user's classes on demand."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

from pyboinc import codec
from pyboinc.app.partial_import import (
    PossibleClass,
    import_as_package,
    import_for_class,
    possible_classes,
)
from pyboinc.codec.load_context import NotInstalled
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.result_classes import result_rebuilder
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.slave.calls import portable_paths

#: The conventional home of input and output classes; it is sent with every slave.
TYPES_FILE = "app_types.py"

_T = TypeVar("_T")


class UserClasses:
    """The classes allowed in inputs and outputs: those from the modules of the slave program.

    Importing a slave's module can have arbitrary side effects, so a module that is not loaded yet
    is imported only when a value needs one of its classes.
    """

    def __init__(self, job_directory: Path) -> None:
        self._job_directory = job_directory
        self._search_folders = [job_directory]
        #: the importable names of the slave's modules
        self._module_names: set[str] = set()
        self._installed_classes: dict[tuple[str, str], type] = {}
        #: a cache that is reset to None whenever classes are added
        self._registry: _Registry | None = None
        #: the slave's modules imported so far; None marks a module that failed to load
        self._modules: dict[str, ModuleType | None] = {}
        #: a cache of :func:`possible_classes` for each module
        self._classes_by_module: dict[str, set[PossibleClass] | None] = {}
        #: the error message of each failed import, by module name
        self.import_errors: dict[str, str] = {}

    def add(self, modules: Iterable[str]) -> None:
        """Allow the classes that are defined in the local *modules*.

        A name that ends with a slash is a directory to search for the modules.
        """
        for name in modules:
            if not name.endswith("/"):
                self._module_names.add(name)
            elif (folder := self._job_directory / name) not in self._search_folders:
                self._search_folders.append(folder)
        self._registry = None

    def add_installed(self, classes: Iterable[type]) -> None:
        """Allow *classes* from installed packages, which the program's own calls use."""
        self._installed_classes |= {(cls.__module__, cls.__qualname__): cls for cls in classes}
        self._registry = None

    def call_with_registry(self, action: Callable[[codec.Registry], _T]) -> _T:
        """Call *action* with a registry of the allowed classes, and return its result.

        If it fails because a class is unknown, import the module that defines the class and retry.
        """
        while True:
            registry = self._registry or self._build_registry()
            registry.unknown_classes.clear()
            try:
                return action(registry)
            except (RejectedResult, EncodeError) as refusal:
                unknown_classes = [
                    (module, name)
                    for module, name in registry.unknown_classes
                    if module in self._module_names
                ]
                if self._import_unknown(unknown_classes):
                    continue
                if isinstance(refusal.__cause__, NotInstalled):
                    self.import_errors[refusal.__cause__.library] = "it is not installed"
                if isinstance(refusal, RejectedResult):
                    self._raise_if_import_failed(refusal, unknown_classes)
                raise

    def import_modules(self) -> None:
        """Import all modules that define classes, whether a value needs them or not."""
        for name in sorted(self._module_names):
            classes = self._classes_in(name) or set()
            defines_classes = any(cls.imported_from is None for cls in classes)
            if name not in self._modules and defines_classes:
                self._modules[name] = self._import_module(name)
        self._registry = None

    def encode(self, value: Any, what: str) -> bytes:
        """Encode *value*, which may contain instances of the allowed classes.

        Raises :class:`EncodeError`, whose message calls the value *what* and names the faulty part.
        """
        return self.call_with_registry(lambda registry: codec.encode(value, what, registry))

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Return the value that *data* encodes; raises :class:`RejectedResult`."""
        return self.call_with_registry(lambda registry: codec.decode(data, registry, budget))

    def same(self, a: bytes, b: bytes, budget: codec.Budget = codec.DEFAULT) -> bool:
        """Return whether *a* and *b* encode equal values of identical types."""
        return self.call_with_registry(lambda registry: codec.same_value(a, b, registry, budget))

    def _build_registry(self) -> _Registry:
        for name in self._module_names & sys.modules.keys():
            self._modules[name] = sys.modules[name]
        modules = [self._modules[name] for name in sorted(self._modules)]
        registry = _Registry.from_modules([module for module in modules if module])
        assert isinstance(registry, _Registry)
        registry.add(self._installed_classes)
        registry.folder = str(self._job_directory)
        self._registry = registry
        return registry

    def _import_unknown(self, unknown_classes: Iterable[tuple[str, str]]) -> bool:
        """Import the modules that define *unknown_classes*; return whether any import was tried."""
        has_imported = False
        for module, name in unknown_classes:
            if module not in self._modules and self._may_define(module, name):
                has_imported = True
                self._modules[module] = self._import_module(module)
                self._registry = None
        return has_imported

    def _may_define(self, module: str, name: str) -> bool:
        """Return whether the source of *module* may define or import the class *name*.

        Imports count because the class may have been moved after the value was encoded.
        """
        classes = self._classes_in(module)
        if classes is None:
            return True  # the source can't be read, so only an import can tell
        outermost_name = name.partition(".")[0]
        sources = [cls.imported_from for cls in classes if cls.name in (outermost_name, "*")]
        return any(source is None or self._is_module_of_slave(source) for source in sources)

    def _is_module_of_slave(self, module: str) -> bool:
        """Return whether *module*, as spelt in an import, may be one of the slave's modules."""
        return any(f".{name}".endswith(f".{module}") for name in self._module_names)

    def _classes_in(self, module: str) -> set[PossibleClass] | None:
        """Return the possible classes of *module*, or None if its source can't be read."""
        if module not in self._classes_by_module:
            package = self._package_prefix_of(module) or ""
            name_in_package = module.removeprefix(package).lstrip(".")
            self._classes_by_module[module] = self._read_classes(name_in_package)
        return self._classes_by_module[module]

    def _read_classes(self, module: str) -> set[PossibleClass] | None:
        for folder in self._search_folders:
            classes = possible_classes(folder, module)
            if classes is not None:
                return classes
        return None

    def _package_prefix_of(self, module: str) -> str | None:
        """Return the prefix of *module* that is the job directory's package name; usually None.

        After ``python -m campaign.app_master`` it is ``campaign``, a package with no file inside.
        """
        parts = module.split(".")
        for end in range(1, len(parts) + 1):
            package = ".".join(parts[:end])
            if package in self._module_names:
                return package if self._read_classes(package) is None else None
        return None

    def _import_module(self, name: str) -> ModuleType | None:
        if module := sys.modules.get(name):
            return module
        folders = map(str, self._search_folders)
        sys.path[:0] = [folder for folder in folders if folder not in sys.path]
        if package := self._package_prefix_of(name):
            import_as_package(self._job_directory, package)
        module, error = import_for_class(name)
        if error:
            self.import_errors[name] = error
        return module

    def _raise_if_import_failed(
        self, refusal: RejectedResult, unknown_classes: Iterable[tuple[str, str]]
    ) -> None:
        """Raise a clearer error if a class is missing because its module can't be imported."""
        for module, name in unknown_classes:
            if failure := self.import_errors.get(module):
                raise RejectedResult(
                    f"class {name} is not known here, because {module} can not be imported "
                    f"({failure}); move the class to {TYPES_FILE}"
                ) from refusal


class _Registry(codec.Registry):
    """A registry that remembers the classes that it did not find."""

    def __init__(self, classes: Mapping[tuple[str, str], type], trusted: Iterable[type] = ()):
        super().__init__(classes, trusted)
        self.unknown_classes: set[tuple[str, str]] = set()
        self.folder = ""

    def add(self, classes: Mapping[tuple[str, str], type]) -> None:
        """Add *classes* that are defined outside the slave's modules."""
        self._classes.update(classes)

    def persistent_load(self, name: str) -> Any:
        """Resolve a reference in a result; an encoded path is relative to the job directory."""
        if portable_paths.is_encoded_path(name):
            return portable_paths.decode_path(name, self.folder)
        return super().persistent_load(name)

    def find_rebuilder(self, module: str, name: str) -> Rebuilder | None:
        """Return how to rebuild a class; if it is unknown, remember that and return None."""
        rebuilder = super().find_rebuilder(module, name) or result_rebuilder(module, name)
        if rebuilder is None:
            self.unknown_classes.add((module, name))
        return rebuilder
