"""Loads and checks the classes that inputs and outputs may be made of."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, TypeVar

from pyboinc import codec
from pyboinc.app.partial_import import class_names, import_as_package, import_for_class
from pyboinc.codec.load_context import NotInstalled
from pyboinc.codec.registry import shape_of_result
from pyboinc.codec.shapes import Shape
from pyboinc.errors import EncodeError, RejectedResult
from pyboinc.slave.calls import portable_paths

#: Where the design puts the classes of inputs and outputs: it travels with every slave.
TYPES_FILE = "app_types.py"

_T = TypeVar("_T")


class Classes:
    """The classes that inputs and outputs may be made of: those of the slave's own modules.

    A slave's modules may do anything when they are imported.  So if this program has not imported
    one of them, that happens only when a value needs a class that is defined there.
    """

    def __init__(self, job_directory: Path) -> None:
        self._job_directory = job_directory
        self._search_folders = [job_directory]
        #: the importable names of the slave's modules
        self._module_names: set[str] = set()
        self._installed_classes: dict[tuple[str, str], type] = {}
        #: None if there are more classes since it was built
        self._registry: _Registry | None = None
        #: the slave's modules that were imported; None for one that could not be
        self._modules: dict[str, ModuleType | None] = {}
        #: a cache of :func:`class_names` for each module
        self._class_names_by_module: dict[str, set[tuple[str, str]] | None] = {}
        #: the errors that have stopped the import of modules, by their names
        self.import_errors: dict[str, str] = {}

    def add(self, modules: Iterable[str]) -> None:
        """Let the classes that are defined in these local *modules* travel.

        A name that ends with a slash is a directory to search for the modules.
        """
        for name in modules:
            if not name.endswith("/"):
                self._module_names.add(name)
            elif (folder := self._job_directory / name) not in self._search_folders:
                self._search_folders.append(folder)
        self._registry = None

    def add_installed(self, classes: Iterable[type]) -> None:
        """Let these classes of installed packages travel, because the program's own calls do."""
        self._installed_classes |= {(cls.__module__, cls.__qualname__): cls for cls in classes}
        self._registry = None

    def call_with_registry(self, action: Callable[[codec.Registry], _T]) -> _T:
        """Return the result of *action*, a function of a registry of these classes.

        If it fails because a class is unknown, import the module that defines the class, and call
        *action* again.
        """
        while True:
            registry = self._registry or self._build_registry()
            registry.unknown_classes.clear()
            try:
                return action(registry)
            except (RejectedResult, EncodeError) as refusal:
                unknown_classes = [
                    key for key in registry.unknown_classes if key[0] in self._module_names
                ]
                if not self._import_unknown(unknown_classes):
                    if isinstance(refusal.__cause__, NotInstalled):
                        self.import_errors[refusal.__cause__.library] = "it is not installed"
                    if isinstance(refusal, RejectedResult):
                        self._raise_if_import_failed(refusal, unknown_classes)
                    raise

    def import_modules(self) -> None:
        """Import all modules that define classes, whether a value needs them or not."""
        for name in sorted(self._module_names):
            defines = any(not source for _, source in self._class_names(name) or ())
            if name not in self._modules and defines:
                self._modules[name] = self._import_module(name)
        self._registry = None

    def encode(self, value: Any, what: str) -> bytes:
        """Return the bytes of a value, which may have objects of any of these classes.

        Raises :class:`EncodeError`, which calls the value *what* and names the part at fault.
        """
        return self.call_with_registry(lambda registry: codec.encode(value, what, registry))

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Return the value that *data* encodes; raises :class:`RejectedResult`."""
        return self.call_with_registry(lambda registry: codec.decode(data, registry, budget))

    def same(self, a: bytes, b: bytes, budget: codec.Budget = codec.DEFAULT) -> bool:
        """Return whether *a* and *b* encode one value, type for type."""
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
        """Import the modules that define the *unknown_classes*; return whether there are any."""
        has_imported = False
        for module, name in unknown_classes:
            if module not in self._modules and self._may_define(module, name):
                has_imported = True
                self._modules[module] = self._import_module(module)
                self._registry = None
        return has_imported

    def _may_define(self, module: str, name: str) -> bool:
        """Return whether the text of *module* may define the class *name*, or import it.

        It imports the class if somebody has moved it to another module since.
        """
        names, top = self._class_names(module), name.partition(".")[0]
        return names is None or any(
            bound in (top, "*") and (not source or self._is_module_of_slave(source))
            for bound, source in names
        )

    def _is_module_of_slave(self, module: str) -> bool:
        """Return whether *module*, as an import names it, may be one of the slave's modules."""
        return any(f".{name}".endswith(f".{module}") for name in self._module_names)

    def _class_names(self, module: str) -> set[tuple[str, str]] | None:
        if module not in self._class_names_by_module:
            name_in_package = module.removeprefix(self._package_prefix_of(module)).lstrip(".")
            self._class_names_by_module[module] = self._find_class_names(name_in_package)
        return self._class_names_by_module[module]

    def _find_class_names(self, module: str) -> set[tuple[str, str]] | None:
        names_by_folder = (class_names(folder, module) for folder in self._search_folders)
        return next((names for names in names_by_folder if names is not None), None)

    def _package_prefix_of(self, module: str) -> str:
        """Return the package name of the job directory in *module*; mostly there is none.

        After ``python -m campaign.app_master`` it is the package ``campaign``, which has no file.
        """
        parts = module.split(".")
        packages = [".".join(parts[:end]) for end in range(1, len(parts) + 1)]
        package = next((name for name in packages if name in self._module_names), "")
        return package if package and self._find_class_names(package) is None else ""

    def _import_module(self, name: str) -> ModuleType | None:
        if module := sys.modules.get(name):
            return module
        sys.path[:0] = [
            str(folder) for folder in self._search_folders if str(folder) not in sys.path
        ]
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
        """Add *classes* that no module of the slave's defines."""
        self._classes.update(classes)

    def part(self, name: str) -> Any:
        """Return the path that a result of a pool names, as seen from the job directory."""
        if portable_paths.is_encoded_path(name):
            return portable_paths.decode_path(name, self.folder)
        return super().part(name)

    def find_shape(self, module: str, name: str) -> Shape | None:
        """Return how to rebuild a class; if it is unknown, remember that and return None."""
        shape = super().find_shape(module, name) or shape_of_result(module, name)
        if shape is None:
            self.unknown_classes.add((module, name))
        return shape
