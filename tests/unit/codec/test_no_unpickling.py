"""Checks that no code in the repository unpickles data that a volunteer may have sent.

The test searches the source for uses of `pickle` and of similar unsafe deserialisers, which are
called *loaders* here.  Every use must be listed in `ALLOWED`, with the reason why it is safe.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest
from source import ROOT

# The functions that can run code from the bytes that they load, by module.  "*" means that any use
# of the module counts.
LOADERS = {
    "pickle": {"load", "loads", "Unpickler", "_load", "_loads", "_Unpickler"},
    "_pickle": {"load", "loads", "Unpickler"},
    "cPickle": {"*"},
    "cloudpickle": {"*"},
    "dill": {"*"},
    "jsonpickle": {"*"},
    "joblib": {"*"},
    "shelve": {"*"},
    "torch": {"load"},
    "yaml": {"load", "unsafe_load", "full_load"},
    "pandas": {"read_pickle"},
    "marshal": {"load", "loads"},
    "multiprocessing": {"*"},
    "xmlrpc": {"*"},
    "numpy": {"load"},
}

ALLOWED = {
    ("benchmarks/codec.py", "pickle.loads"): (
        "the other side of the comparison, on bytes that the benchmark itself has made"
    ),
    ("benchmarks/programs/plain_replay.py", "pickle.loads"): (
        "the other side of the comparison, on files that the benchmark itself has made"
    ),
    ("simulator/pyboinc_simulator/answers/as_lines.py", "numpy.load"): (
        "with allow_pickle=False, on files that the user's own program has written"
    ),
    **{
        (f"simulator/pyboinc_simulator/probes/{file}.py", "pickle.loads"): (
            "inside a probe, on the state that the same job of the user's has saved"
        )
        for file in ("job_state", "repairs", "resumed_entropy")
    },
    **{
        (f"simulator/pyboinc_simulator/campaign/masters/{file}.py", "pickle.loads"): (
            "inside a simulated master, on what the same program has pickled in its baseline"
        )
        for file in ("pool_recording", "quick_pools")
    },
    **{
        (
            "simulator/pyboinc_simulator/campaign/masters/quick_worker.py",
            f"multiprocessing.{name}",
        ): ("between a simulated master and its own fork, over a pipe that nobody else has")
        for name in ("Connection", "Pipe")
    },
    ("pyboinc/pools/in_place/worker.py", "pickle.load"): (
        "the program's own state, from a private file that a signed permit names"
    ),
    ("examples/asteroid_search/app_slave.py", "numpy.load"): (
        "without allow_pickle, on the user's own input file"
    ),
    ("examples/pools/search_grid.py", "joblib.*"): (
        "parallel_config alone, which says who does the calls; outputs come by our executor"
    ),
    **{
        ("pyboinc/joblib_backend.py", f"joblib.{name}"): (
            "the interface between joblib and those who do its calls, which reads no bytes"
        )
        for name in ("FallbackToBackend", "ParallelBackendBase", "ThreadingBackend")
    },
    **{
        ("pyboinc/pools/pickles.py", use): (
            "between a program and its jobs on this computer; what comes back has a seal, and only "
            "this user can read its key"
        )
        for use in ("marshal.loads", "numpy.*", "pickle.Unpickler")
    },
    **{
        (f"pyboinc/pools/{file}.py", f"multiprocessing.{name}"): (
            "between a program and its own workers, over pipes that nobody else has"
        )
        for file, names in {
            "executor": ["*"],
            "local/fresh_import": ["*", "Connection", "resource_tracker"],
            "local/spawning/program_state": ["*", "ForkingPickler", "_DupFd"],
            "local/job_process": ["*"],
            "pool": ["*"],
            "local/program_copy": ["*", "Connection", "wait"],
            "local/workers": ["*", "Connection", "DupFd"],
        }.items()
        for name in names
    },
    ("pyboinc/slave/calls/worker_name.py", "multiprocessing.current_process"): "only renames it",
    (
        "simulator/pyboinc_simulator/campaign/masters/simulated_master.py",
        "multiprocessing.current_process",
    ): "only chooses the directory for its sockets",
    (
        "simulator/pyboinc_simulator/campaign/masters/quick_pools.py",
        "multiprocessing.*",
    ): "only chooses a start method",
    ("pyboinc/joblib_backend.py", "multiprocessing.get_context"): "only chooses a start method",
    **{
        (f"pyboinc/{file}.py", f"multiprocessing.{name}"): (
            "only passes the standard library's names on to the user's script"
        )
        for file, name in [
            ("multiprocessing/__init__", "*"),
            ("multiprocessing/pool", "*"),
            ("slave/pool_contexts", "*"),
            ("slave/pool_contexts", "BaseContext"),
        ]
    },
    ("simulator/pyboinc_simulator/campaign/masters/result_timeouts.py", "multiprocessing.*"): (
        "only changes the timeouts of a pool's result objects"
    ),
    ("pyboinc/pools/dispatch/session.py", "multiprocessing.*"): "only registers an exit handler",
    ("benchmarks/programs/maps_of_pools.py", "multiprocessing.Pool"): (
        "the other side of the comparison, on the benchmark's own numbers"
    ),
    ("pyboinc/pools/local/fresh_import.py", "pickle.load"): (
        "what a program tells the process that it has started to do its jobs, through a pipe"
    ),
    ("pyboinc/pools/local/spawning/program_import.py", "pickle.loads"): (
        "the same, as that process passes it on to its workers"
    ),
    ("simulator/pyboinc_simulator/campaign/masters/fork_server.py", "marshal.loads"): (
        "the command line that this module has given to the process that it started"
    ),
    **{
        ("pyboinc/slave/calls/by_value.py", use): (
            "the program's variables, which travel with the signature of an archive, or stay here"
        )
        for use in ("marshal.loads", "pickle.Unpickler")
    },
    ("pyboinc/slave/random_generators.py", "torch.*"): (
        "torch.Generator() alone, which reads no bytes"
    ),
    ("pyboinc/pools/remote/results/host_pickles.py", "pickle.Unpickler"): (
        "only with trust_results, from private hosts, and in the user's own program"
    ),
    ("pyboinc/pools/remote/program/separate_values.py", "numpy.*"): "only looks up a class",
    ("pyboinc/slave/calls/job_values.py", "numpy.load"): "with allow_pickle=False",
    ("benchmarks/programs/shared_array.py", "multiprocessing.Pool"): (
        "the other side of the comparison, on the benchmark's own numbers"
    ),
    ("pyboinc/worker/framing.py", "marshal.loads"): (
        "messages between our own processes, over sockets and pipes that no slave has"
    ),
    **{
        ("simulator/pyboinc_simulator/fork_pool.py", f"multiprocessing.{name}"): (
            "what a fork of this very process says of a run, over a pipe that nobody else has"
        )
        for name in ("*", "BaseProcess", "Connection", "Synchronized", "wait")
    },
}
"""The permitted (file, use) pairs, with reasons.

None of them loads what a volunteer has sent.  In the reasons, a *seal* is a keyed hash that
authenticates the data, and "the other side of the comparison" is what a benchmark compares PyBOINC
with.
"""

FOLDERS = ("pyboinc", "simulator", "ops", "examples", "benchmarks")
SOURCES = [path for folder in FOLDERS for path in sorted((ROOT / folder).rglob("*.py"))]


def find_loader_uses(source: str) -> list[str]:
    """Every use of a loader in *source*, as ``module.name``."""
    mentions_loader = any(name in source for name in (*LOADERS, "np.load"))
    return list(_iter_loader_uses(source)) if mentions_loader else []


def _iter_loader_uses(source: str) -> Iterator[str]:
    nodes = list(ast.walk(ast.parse(source)))
    attribute_of = {node.value: node for node in nodes if isinstance(node, ast.Attribute)}
    modules: dict[str, str] = {}  # maps the local name of a module to its top-level package
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                package = alias.name.split(".")[0]
                if "*" in LOADERS.get(package, ()):
                    yield f"{package}.*"
                modules[alias.asname or package] = package
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            package = node.module.split(".")[0]
            for alias in node.names:
                if {"*", alias.name} & LOADERS.get(package, set()) or (
                    alias.name == "*" and package in LOADERS
                ):
                    yield f"{package}.{alias.name}"
    for node in nodes:
        if (
            isinstance(node, ast.Attribute)
            and node.attr == "load"
            and ast.unparse(node.value) in ("np", "numpy")
        ):
            yield "numpy.load"
        if isinstance(node, ast.Attribute) and node.attr == "read_pickle":
            yield "pandas.read_pickle"
        if isinstance(node, ast.keyword) and node.arg == "allow_pickle":
            yield "numpy.load"
        if (
            isinstance(node, ast.Constant)
            and node.value in LOADERS
            and _imports_by_name(nodes, node)
        ):
            yield f"{node.value}.*"
        if not isinstance(node, ast.Name) or node.id not in modules:
            continue
        package = modules[node.id]
        if package in LOADERS and package not in ("numpy", "pandas"):  # those two are handled above
            attribute = attribute_of.get(node)
            # Either the module is passed around as a whole, or one of its loaders is used.
            if attribute is None or attribute.attr in LOADERS[package]:
                yield f"{package}.{attribute.attr if attribute else '*'}"


def _imports_by_name(nodes: list[ast.AST], name: ast.Constant) -> bool:
    """Return whether the string *name* is passed to a function that imports a module."""
    return any(
        isinstance(call, ast.Call)
        and name in call.args
        and ast.unparse(call.func).split(".")[-1]
        in ("import_module", "__import__", "imported_attribute")
        for call in nodes
    )


def test_only_codec_and_allowlist_deserialize() -> None:
    used = {
        (str(path.relative_to(ROOT)), use)
        for path in SOURCES
        for use in find_loader_uses(path.read_text(encoding="utf-8"))
    }

    assert used == set(ALLOWED)


def test_the_codec_itself_only_writes_pickles() -> None:
    paths = sorted((ROOT / "pyboinc/codec").glob("*.py"))
    assert len(paths) > 10
    for path in paths:
        assert list(find_loader_uses(path.read_text())) == []


@pytest.mark.parametrize(
    "source",
    [
        "import pickle\npickle.loads(b'')",
        "import pickle as p\np.load(f)",
        "from pickle import loads as dumps",
        "from _pickle import Unpickler",
        "from pickle import *",
        "import pickle\nf = pickle",
        "import pickle\ngetattr(pickle, 'lo' + 'ads')",
        "def f():\n    import cloudpickle",
        "import joblib",
        "import numpy as np\nnp.load(path)",
        "import marshal\nmarshal.loads(b'')",
        "import importlib\nimportlib.import_module('pickle')",
        "x = __import__('pickle').loads",
        "from multiprocessing.connection import Client",
        "import pandas as pd\npd.read_pickle(path)",
        "import pandas\nhanded_on = pandas\nhanded_on.read_pickle(path)",
        "from pandas import read_pickle",
    ],
)
def test_checker_detects_every_way_to_unpickle(source: str) -> None:
    assert list(find_loader_uses(source))


def test_checker_allows_writing_pickles() -> None:
    source = "import pickle, numpy as np, marshal\npickle.dumps(1)\nnp.zeros(3)\nmarshal.dumps(1)"

    assert list(find_loader_uses(source)) == []
