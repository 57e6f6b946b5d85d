"""Handles a job directory that is itself a Python package.

After ``python -m campaign.app_master``, the modules of the job directory ``campaign`` import each
other as ``campaign.model``.  Hosts get only the content of the directory, so they need that name.
"""

from __future__ import annotations

import sys
from pathlib import Path

from pyboinc.app.module_search import ModuleSearch, is_installed
from pyboinc.errors import ConfigurationError


def package_name_at(directory: Path) -> str:
    """Return the dotted name of *directory* as a package, including its parent packages."""
    names = [directory.name]
    for parent in directory.parents:
        if not parent.joinpath("__init__.py").exists():
            break
        names.insert(0, parent.name)
    return ".".join(names)


def root_package_in(module: str, search: ModuleSearch) -> str | None:
    """Return the beginning of the name *module* that refers to the job directory, if any.

    For the directory /home/lab/campaign and the module "lab.campaign.model" it is "lab.campaign".
    """
    parts = module.split(".")
    top_level = parts[0]
    for length, ancestor in enumerate(search.root.parents[: len(parts)], start=1):
        if ancestor.joinpath(*parts[:length]) == search.root:
            is_other_module = (
                top_level in sys.stdlib_module_names
                or search.find(top_level) is not None
                or is_installed(top_level, excluding=(*search.directories, ancestor))
            )
            return None if is_other_module else ".".join(parts[:length])
    return None


def check_not_in_parent_package(module: str, root: Path, program: Path) -> None:
    """Raise if *program* imports *module* from a package around the job directory *root*."""
    top_level = module.partition(".")[0]
    package = next((path for path in root.parents if path.name == top_level), None)
    if package is None or is_installed(top_level, excluding=[package.parent]):
        return
    path = package.parent.joinpath(*module.split("."))
    if path.is_dir() or path.with_suffix(".py").is_file():
        raise ConfigurationError(
            f"{program} imports {module}, which is outside the job directory {root} and would not"
            f" be sent; move the master into {package}, or install {top_level} as a package"
        )
