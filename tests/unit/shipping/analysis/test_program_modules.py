"""Tests that a program's modules are found as Python would find them, without running them.

``ProgramModules`` sorts them: ``local`` has the user's own modules, ``external`` the third-party
packages, and ``preload`` the modules that a fork server imports in advance.
"""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis.imports import Import, imports_in
from pyboinc.shipping.analysis.program_modules import ProgramModules
from pyboinc.shipping.analysis.syntax import parse

WriteJob = Callable[[Mapping[str, str]], Path]


@pytest.fixture
def write_job(tmp_path: Path) -> WriteJob:
    """A function that writes files (relative path -> text) and returns their job directory."""

    def write(files: Mapping[str, str]) -> Path:
        for name, text in files.items():
            path = tmp_path / "job" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        return tmp_path / "job"

    return write


def modules_of(directory: Path, program: str = "app_slave.py") -> list[str]:
    """Return the names of the local modules that *program* needs, in import order."""
    return list(ProgramModules(directory, program).local)


# ---------------------------------------------------------------- the imports of one file


def imports_of(text: str, package: str = "") -> list[Import]:
    """Return the imports in the source *text*, which belongs to *package*."""
    return imports_in(parse(text.encode(), Path("x.py")), package)


def test_imports_are_listed_in_source_order() -> None:
    """The order matters, because a fork server imports these modules in advance."""
    text = "import b, a.c as x\nfrom d import e, f as g\nif 1:\n    import h\nelse:\n    import i\n"

    assert [(imported.module, imported.names) for imported in imports_of(text)] == [
        ("b", ()),
        ("a.c", ()),
        ("d", ("e", "f")),
        ("h", ()),
        ("i", ()),
    ]


def test_an_import_in_a_function_is_deferred() -> None:
    text = (
        "def f():\n import a\nasync def g():\n import b\nh = lambda: __import__('c')\n"
        "class K:\n import d\n"
    )

    assert {imported.module: imported.is_deferred for imported in imports_of(text)} == {
        "a": True,
        "b": True,
        "c": True,
        "d": False,
    }


def test_import_module_with_literal_name_is_detected() -> None:
    text = (
        "import_module('a.b')\nimportlib.import_module('.c', __package__)\n"
        "importlib.import_module('.d', 'other.place')\nimport_module('..e', package='x.y')\n"
        "__import__('f')\nimport_module(name)\nimport_module()\nprint('g')\nimport_module(1)\n"
        "for each in 'h', 'i': import_module(f'j.{each}')\n"
    )

    names = [imported.module for imported in imports_of(text, "pkg")]

    assert names == ["a.b", "pkg.c", "other.place.d", "x.e", "f", "j.h", "j.i"]


def test_dynamically_imported_packages_are_detected() -> None:
    """If a module's name is computed, or a package is listed, any submodule may be loaded."""
    text = (
        "import plugins, a.b as c; from . import d\n"
        "import_module(f'one.{name}'); import_module('two.three.' + name); __import__('x' + name)\n"
        "import_module('four.%s' % name); import_module('five.{}'.format(name))\n"
        "import_module(f'.{name}', __package__); import_module('.' + name, 'six')\n"
        "import_module(f'{__name__}.{name}'); import_module(f'{plugins.__name__}.{x}.y')\n"
        "pkgutil.iter_modules(__path__); pkgutil.walk_packages(c.__path__, 'a.b.')\n"
        "pkgutil.iter_modules(d.__path__); pkgutil.iter_modules(); import_module(f'{name}.x')\n"
    )

    names = [
        imported.module for imported in imports_of(text, "pkg") if imported.loads_any_submodule
    ]

    expected = "one two.three four five pkg six pkg plugins pkg a.b pkg.d"
    assert names == expected.split()


def test_relative_imports_start_from_the_package() -> None:
    text = "from . import y\nfrom .z import q\nfrom ..up import w\nfrom ... import top\n"

    imports = [(imported.module, imported.names) for imported in imports_of(text, "a.b")]

    assert imports == [("a.b", ("y",)), ("a.b.z", ("q",)), ("a.up", ("w",))]
    assert imports_of("from . import y") == []


def test_type_checking_imports_are_ignored() -> None:
    text = (
        "if TYPE_CHECKING:\n import a\nelse:\n import b\nif typing.TYPE_CHECKING:\n import c\n"
        "if not TYPE_CHECKING:\n import d\n"
    )

    assert [imported.module for imported in imports_of(text)] == ["b", "d"]


def test_generated_code_may_be_nested_deeply() -> None:
    assert [
        imported.module for imported in imports_of("import a\nx = " + " + ".join(["1"] * 1500))
    ] == ["a"]


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (b"import a\nprint 'x'\n", r"x\.py, line 2: not valid Python \(.*\): print 'x'"),
        (b"x = '\xff'", r"x\.py.*: not valid Python"),
        (b"x = 1\0", r"x\.py.*: not valid Python \(.*null bytes\)"),
        (b"(" * 500, r"x\.py.*: not valid Python"),
        (b"x = " + b"-" * 100_000 + b"1", r"x\.py: not valid Python"),
    ],
)
def test_syntax_error_is_reported_with_file_and_line(source: bytes, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        parse(source, Path("x.py"))


def test_invalid_escape_sequence_emits_no_warning() -> None:
    """pytest is configured to turn any warning into an error."""
    assert [imported.module for imported in imports_of(r"import a; x = '\d'")] == ["a"]


# ---------------------------------------------------------------- following imports


def test_slave_without_imports_has_no_dependencies(write_job: WriteJob) -> None:
    modules = ProgramModules(write_job({"app_slave.py": "x = 1"}), "app_slave.py")

    assert list(modules.files.contents) == ["app_slave.py"]
    assert modules.local == {}


def test_everything_that_is_imported_is_found(write_job: WriteJob) -> None:
    directory = write_job(
        {
            "app_slave.py": (
                "from app_types import Input\nimport pkg.deep.leaf as leaf\nfrom pkg import other\n"
                "try:\n    import optional\nexcept ImportError:\n    pass\n"
                "def f():\n    import late\n"
            ),
            "app_types.py": "import helper\nimport app_types",
            "helper.py": "import app_types",
            "pkg/__init__.py": "from .made import value",
            "pkg/made.py": "value = 1",
            "pkg/deep/__init__.py": "",
            "pkg/deep/leaf.py": "from . import sibling\nfrom ...too.far import up",
            "pkg/deep/sibling.py": "from .. import value",
            "pkg/other.py": "",
            "pkg/unused.py": "",
            "optional.py": "",
            "late.py": "",
            "unused.py": "",
            "app_master.py": "",
        }
    )

    assert modules_of(directory) == [
        "app_types",
        "helper",
        "pkg",
        "pkg.made",
        "pkg.deep",
        "pkg.deep.leaf",
        "pkg.deep.sibling",
        "pkg.other",
        "optional",
        "late",
    ]


def test_discovery_finds_what_python_loads(write_job: WriteJob) -> None:
    directory = write_job(
        {
            "app_slave.py": "import one, pkg.sub\nfrom pkg import *\nfrom space import inner\n"
            "import importlib\nimportlib.import_module('pkg.named')\nfrom both import x\n"
            "for name in ('first', 'second'):\n importlib.import_module(f'plugins.{name}')\n",
            "plugins/first.py": "from . import second",
            "plugins/second.py": "",
            "one.py": "import json, os.path",
            "pkg/__init__.py": "__all__ = ['starred', 'value']\nvalue = 1",
            "pkg/starred.py": "from .sub import thing",
            "pkg/sub.py": "thing = 1",
            "pkg/named.py": "from . import sub as again",
            "space/inner.py": "from .other import y",
            "space/other.py": "y = 1",
            "both/__init__.py": "x = 1",
            "both.py": "raise SystemExit('the package goes first')",
            "json/no_package.py": "",
            "left_out.py": "",
        }
    )
    program = (
        "import runpy, sys; sys.path.insert(0, ''); runpy.run_path('app_slave.py')\n"
        "print(*[m for m in sys.modules if (getattr(sys.modules[m], '__file__', '') or '')"
        f".startswith({str(directory)!r})])"
    )

    process = subprocess.run(
        [sys.executable, "-B", "-c", program],
        cwd=directory,
        check=True,
        capture_output=True,
        text=True,
    )

    assert sorted(modules_of(directory)) == sorted(process.stdout.split())


def test_discovery_imports_no_user_module(write_job: WriteJob) -> None:
    directory = write_job({"app_slave.py": "import boom", "boom.py": "raise SystemExit('run')"})

    assert modules_of(directory) == ["boom"]
    assert "boom" not in sys.modules


def test_a_module_may_add_its_own_directory_to_the_path(write_job: WriteJob) -> None:
    first = "import os, sys\nsys.path.insert(0, os.path.dirname(__file__))\nimport second"
    directory = write_job(
        {"app_slave.py": "import lib.first", "lib/first.py": first, "lib/second.py": ""}
    )

    assert modules_of(directory) == ["lib.first", "second"]


@pytest.mark.parametrize(
    ("init_source", "submodules"),
    [
        ("__all__ = ['a']", ["a"]),
        ("__all__: list[str] = ['a']", ["a"]),
        ("__all__ = ['a']\n__all__ += ('b',)", ["a", "b"]),
        ("__all__ = ['a']\n__all__.append('b')", ["a", "b"]),
        ("__all__ = ['a']\nif new:\n    __all__ += ['b']", ["a", "b"]),
        ("", []),
        ("__all__: list[str]", ["a", "b"]),
        ("__all__ = [name for name in 'ab']", ["a", "b"]),
        ("__all__ = ['a', b]", ["a", "b"]),
    ],
)
def test_star_import_includes_submodules_in_all(
    write_job: WriteJob, init_source: str, submodules: list[str]
) -> None:
    """If ``__all__`` can't be determined from the source, all submodules are included."""
    directory = write_job(
        {
            "app_slave.py": "from pkg import *",
            "pkg/__init__.py": init_source,
            "pkg/a.py": "",
            "pkg/b.py": "",
            "pkg/data.csv": "",
        }
    )

    assert modules_of(directory) == ["pkg", *(f"pkg.{name}" for name in submodules)]


def test_star_import_from_non_package_adds_no_submodules(write_job: WriteJob) -> None:
    files = {"app_slave.py": "from m import *\nfrom space import *", "m.py": "", "space/a.py": ""}

    assert modules_of(write_job(files)) == ["m"]


def test_missing_submodule_is_ignored(write_job: WriteJob) -> None:
    """The name may be an attribute of the package.  If not, Python reports it at run time."""
    text = "import pkg.no.such, README, absent\nfrom pkg import value"
    files = {"app_slave.py": text, "pkg/__init__.py": "", "README": "a file, not a directory"}

    assert modules_of(write_job(files)) == ["pkg"]


def test_reserved_directories_are_not_searched_for_modules(write_job: WriteJob) -> None:
    """new/ and old/ hold outcomes, which come from untrusted hosts."""
    files = {"app_slave.py": "import new, old.x", "new/__init__.py": "", "old/x.py": ""}

    modules = ProgramModules(write_job(files), "app_slave.py")

    assert modules.local == {}
    assert modules.external == ["new", "old"]


def test_names_are_matched_in_their_exact_case(write_job: WriteJob) -> None:
    assert modules_of(write_job({"app_slave.py": "import Helper", "helper.py": ""})) == []


# ---------------------------------------------------------------- a slave in a sub-directory


def test_nested_slave_imports_from_own_and_job_directory(write_job: WriteJob) -> None:
    directory = write_job(
        {
            "slaves/app_slave.py": "import app_types, helper",
            "slaves/helper.py": "",
            "app_types.py": "",
        }
    )

    modules = ProgramModules(directory, "slaves/app_slave.py").local

    assert modules == {
        "app_types": directory / "app_types.py",
        "helper": directory / "slaves/helper.py",
    }


def test_a_module_in_both_directories_is_refused(write_job: WriteJob) -> None:
    """The master would import one of the two modules, and the slave the other."""
    files = {"slaves/app_slave.py": "import both", "slaves/both.py": "", "both/__init__.py": ""}

    with pytest.raises(ConfigurationError, match=r"there are .*slaves/both\.py and .*rename one"):
        ProgramModules(write_job(files), "slaves/app_slave.py")


# ---------------------------------------------------------------- installed modules


@pytest.mark.parametrize(
    ("names", "preloaded"),
    [("*", ["pyboinc.backends"]), ("Job", ["pyboinc.backends"]), ("pyboinc_get_input", [])],
)
def test_slow_pyboinc_module_is_preloaded(
    write_job: WriteJob, names: str, preloaded: list[str]
) -> None:
    """``Job`` comes from ``pyboinc.backends``, which is imported only when that name is used."""
    directory = write_job({"app_slave.py": f"from pyboinc import {names}"})
    assert ProgramModules(directory, "app_slave.py").preload == preloaded


def test_third_party_and_stdlib_modules_are_distinguished(write_job: WriteJob) -> None:
    directory = write_job(
        {
            "app_slave.py": (
                "from __future__ import annotations\nimport types_of_mine\nimport numpy as np\n"
                "from sklearn import svm\nimport os, sys\nfrom pyboinc import pyboinc_get_input\n"
                "def f():\n    import scipy\nimport numpy.linalg"
            ),
            "types_of_mine.py": "import random\nfrom xml.etree import *",
        }
    )

    modules = ProgramModules(directory, "app_slave.py")

    assert modules.external == ["numpy", "sklearn", "scipy"]
    assert modules.preload == [
        "random",
        "xml.etree",
        "numpy",
        "sklearn",
        "sklearn.svm",
        "os",
        "sys",
        "numpy.linalg",
    ]


def test_local_module_shadows_installed_module(write_job: WriteJob) -> None:
    modules = ProgramModules(
        write_job({"app_slave.py": "import numpy", "numpy.py": ""}), "app_slave.py"
    )

    assert list(modules.local) == ["numpy"]
    assert modules.external == []


def test_data_directory_does_not_shadow_installed_module(write_job: WriteJob) -> None:
    files = {"app_slave.py": "import numpy, json, data.part", "numpy/x.txt": "", "json/x.txt": ""}

    modules = ProgramModules(write_job({**files, "data/part.py": ""}), "app_slave.py")

    assert list(modules.local) == ["data.part"]
    assert modules.external == ["numpy"]


def test_local_module_shadowing_stdlib_is_rejected(write_job: WriteJob) -> None:
    """Which of the two modules a slave gets would depend on the order of its imports."""
    with pytest.raises(ConfigurationError, match=r"random\.py has the name of .* rename the file"):
        ProgramModules(
            write_job({"app_slave.py": "import random", "random.py": ""}), "app_slave.py"
        )


def test_file_named_like_builtin_or_frozen_module_is_ignored(write_job: WriteJob) -> None:
    """Python always prefers these modules to a file of the same name."""
    modules = ProgramModules(
        write_job({"app_slave.py": "import time, os", "time.py": "", "os.py": ""}), "app_slave.py"
    )

    assert modules.local == {}


def test_a_compiled_module_is_refused(write_job: WriteJob) -> None:
    """It would only run on hosts like this computer.  If there is a .py too, that is used."""
    directory = write_job(
        {"app_slave.py": "import fast", "fast.cpython-311-x86_64-linux-gnu.so": ""}
    )

    with pytest.raises(ConfigurationError, match="imports fast, which is compiled"):
        ProgramModules(directory, "app_slave.py")
    assert modules_of(write_job({"fast.py": ""})) == ["fast"]


# ---------------------------------------------------------------- paths, links and errors


def test_program_path_may_be_relative_absolute_or_symlinked(
    write_job: WriteJob, tmp_path: Path
) -> None:
    directory = write_job({"app_slave.py": ""})
    link = tmp_path / "link"
    link.symlink_to(directory)

    for name in ("app_slave.py", "./x/../app_slave.py", str(directory / "app_slave.py")):
        assert list(ProgramModules(link, name).files.contents) == ["app_slave.py"]
    assert list(ProgramModules(directory, str(link / "app_slave.py")).files.contents) == [
        "app_slave.py"
    ]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("app_slve.py", r"app_slve\.py does not exist in .*job; did you mean app_slave\.py\?"),
        (
            "slaves/x.py",
            r"slaves/x\.py does not exist .*; did you mean slaves/y\.py\?",
        ),
        ("slaves", r"slaves is not a file in the job directory .*; choose from app_slave\.py"),
        ("../outside.py", r"\.\./outside\.py is outside the job directory"),
        ("/etc/passwd", "/etc/passwd is outside the job directory"),
    ],
)
def test_missing_program_is_reported_with_suggestion(
    write_job: WriteJob, name: str, message: str
) -> None:
    directory = write_job({"app_slave.py": "", "slaves/y.py": ""})

    with pytest.raises(ConfigurationError, match=message):
        ProgramModules(directory, name)


@pytest.mark.parametrize(
    ("name", "others", "ending"),
    [
        ("app_slave.py", ["pyboinc_slave.py"], "; did you mean pyboinc_slave.py?"),
        ("app_slave.py", ["worker.py", "app_types.py"], "; choose from worker.py"),
        ("app_slave.py", ["app_types.py"], "/job"),
        ("app_mastr.py", ["worker.py"], "; did you mean app_master.py?"),  # it is its own slave
    ],
)
def test_only_a_possible_slave_is_suggested(
    write_job: WriteJob, monkeypatch: pytest.MonkeyPatch, name: str, others: list[str], ending: str
) -> None:
    directory = write_job(dict.fromkeys(["app_master.py", *others], ""))
    monkeypatch.setattr(
        sys.modules["__main__"], "__file__", str(directory / "app_master.py"), raising=False
    )

    with pytest.raises(ConfigurationError) as raised:
        ProgramModules(directory, name)
    assert str(raised.value).endswith(ending)


@pytest.mark.parametrize("text", ["#!/bin/sh\necho 1", "\x7fELF\0\0"])
def test_a_program_in_another_language_is_refused(write_job: WriteJob, text: str) -> None:
    """The content decides, not the name: a Python script needs no .py suffix."""
    directory = write_job({"solver": text, "slave": "#!/usr/bin/env python3\nimport os"})

    with pytest.raises(ConfigurationError, match="solver.*: not valid Python"):
        ProgramModules(directory, "solver")
    assert list(ProgramModules(directory, "slave").files.contents) == ["slave"]


@pytest.mark.parametrize("program", [len, 3, None, b"app_slave.py", Path])
def test_non_path_program_argument_is_rejected(write_job: WriteJob, program: Any) -> None:
    """Users of the standard library's pools are likely to pass a function."""
    with pytest.raises(ConfigurationError, match=r"is not the file name of a slave.*app_slave\.py"):
        ProgramModules(write_job({"app_slave.py": ""}), program)


def test_missing_program_in_empty_directory_has_no_suggestion(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=f"app_slave.py does not exist in .*{tmp_path}$"):
        ProgramModules(tmp_path, "app_slave.py")


def test_a_link_out_of_the_job_directory_is_refused(write_job: WriteJob, tmp_path: Path) -> None:
    """A link must not cause a file from elsewhere to be sent to strangers."""
    directory = write_job({"app_slave.py": "import secret, inner", "inner.py": ""})
    (tmp_path / "key.py").write_text("KEY = 1")
    (directory / "secret.py").symlink_to(tmp_path / "key.py")

    with pytest.raises(ConfigurationError, match=r"secret\.py is a link that leads out .*key\.py"):
        ProgramModules(directory, "app_slave.py")

    (directory / "secret.py").unlink()
    (directory / "secret.py").symlink_to("inner.py")
    assert modules_of(directory) == ["secret", "inner"]


def test_unreadable_file_is_reported(write_job: WriteJob) -> None:
    directory = write_job({"app_slave.py": "import gone"})
    (directory / "gone.py").symlink_to("nothing.py")
    with pytest.raises(ConfigurationError, match=r"gone\.py cannot be read: No such file"):
        ProgramModules(directory, "app_slave.py")

    (directory / "nothing.py").symlink_to("gone.py")
    with pytest.raises(ConfigurationError, match=r"gone\.py cannot be read: Too many levels"):
        ProgramModules(directory, "app_slave.py")


def test_unlistable_directory_is_reported(
    write_job: WriteJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ignoring the error would silently pack the slave without its modules."""

    def fail(directory: Path) -> list[str]:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    directory = write_job({"app_slave.py": "import inner", "inner.py": ""})
    monkeypatch.setattr(os, "listdir", fail)
    with pytest.raises(ConfigurationError, match=r"job cannot be read: Input/output error"):
        ProgramModules(directory, "app_slave.py")
