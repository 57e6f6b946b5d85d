"""Installs the conda packages that a lab sends with a job, and gives the job their programs.

The lab repacks each package as a zip (:mod:`pyboinc.lab.server.packages.conda_repacking`), which is
downloaded, checked and cached like a wheel.  A set of them is installed in a *prefix*, which is an
environment of :mod:`.package_cache`.

A prefix may have a Python and libraries that would replace the job's.  So the job's ``PATH`` gets
only a directory of small scripts, each of which activates the prefix and starts one program.
"""

from __future__ import annotations

import errno
import json
import mmap
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from platform import libc_ver
from shlex import quote
from typing import Any

from pyboinc.errors import SlaveError
from pyboinc.slave import job_environment, package_cache
from pyboinc.slave.archive import CondaPrefix
from pyboinc.slave.files import write_atomically
from pyboinc.slave.needed_programs import INSTALL_FAILED, exit_for_missing
from pyboinc.slave.users_programs import ACTIVATE

MANIFEST = ".conda.json"
"""The member of a repacked package that lists its files, links, directories and placeholders."""

_COMMANDS_DIRECTORY = ".commands"
_MANIFESTS_FILE = ".manifests"
_VARIABLES_FILE = ".variables"
_MAX_SHEBANG_BYTES = 127  # before Linux 5.1

_SHELL_VARIABLES = ("_", "PWD", "OLDPWD", "SHLVL")
_PYTHON_VARIABLES = ("PYTHONPATH", "PYTHONHOME")
"""A prefix's values are for its own Python, and the job's values are for the job's."""

_WIDE_ENCODINGS = ("utf-16-le", "utf-32-le")


def install(
    prefixes: Iterable[Mapping[str, Any]], resolve: Callable[[str], str], cache: str
) -> None:
    """Install the *prefixes* of a signed archive; see :func:`.package_cache.install`."""
    for fields in prefixes:
        prefix = CondaPrefix.from_fields(fields)
        try:
            _install(prefix, resolve, cache)
        except (OSError, SlaveError) as error:
            print(f"{INSTALL_FAILED}{prefix.description}: {error}", file=sys.stderr, flush=True)
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise  # the server then pauses this host
            if prefix.is_required:
                exit_for_missing(prefix.specs)


def _install(prefix: CondaPrefix, resolve: Callable[[str], str], cache: str) -> None:
    _check_glibc(prefix.glibc)
    # The path is part of the key, because a prefix stops working when it is moved.
    path = package_cache.environment_path(cache, [cache, prefix.packages, prefix.commands])
    package_cache.ensure_environment(path, prefix.packages, resolve, partial(_fill, path))
    package_cache.finish_environment(path, partial(_finish, Path(path), prefix.commands))
    variables = json.loads(Path(path, _VARIABLES_FILE).read_bytes())
    for name in _PYTHON_VARIABLES:
        variables.pop(name, None)
    job_environment.add_programs(os.path.join(path, _COMMANDS_DIRECTORY), variables)


def _check_glibc(needed: tuple[int, ...]) -> None:
    version = tuple(map(int, re.findall("[0-9]+", libc_ver()[1])))
    if version and version < needed:
        raise SlaveError(f"it needs glibc {needed[0]}.{needed[1]}; upgrade this computer's system")


# Placing the files.


def _fill(prefix: str, packages: Sequence[str], directory: str, busy_file: str) -> dict[str, int]:
    """Put the unpacked *packages* into *directory*, which is then renamed to *prefix*."""
    manifests = [json.loads(Path(package, MANIFEST).read_bytes()) for package in packages]
    # As with conda, a later package's file replaces an earlier one's.
    owners = {name: index for index, each in enumerate(manifests) for name in each["files"]}
    for name, index in owners.items():
        package_cache.touch(busy_file)
        source = os.path.join(packages[index], name)
        _place(source, package_cache.new_file(directory, name), name, manifests[index], prefix)
    # Links come last, so that no file is written through one.
    for manifest in reversed(manifests):
        for name in manifest["directories"]:
            os.makedirs(package_cache.new_file(directory, name), exist_ok=True)
        for name, target in manifest["links"].items():
            with suppress(FileExistsError):
                os.symlink(target, package_cache.new_file(directory, name))
    Path(directory, _MANIFESTS_FILE).write_text(json.dumps(manifests), "ascii")
    return {}  # there are no checksums until the post-link scripts have run


def _place(source: str, target: str, name: str, manifest: Mapping[str, Any], prefix: str) -> None:
    mode, placeholder = manifest["placeholders"].get(name, ("", ""))
    # A post-link script may edit its package's files, so those can't be shared either.
    if not (placeholder or manifest["post_link"]):
        package_cache.link_or_copy(source, target)
        return
    shutil.copyfile(source, target)
    os.chmod(target, os.stat(source).st_mode | 0o200)
    if placeholder:
        patch = _patch_binary if mode == "binary" else _patch_text
        patch(Path(target), placeholder, prefix)


def _spellings(placeholder: str, prefix: str) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield *placeholder*, *prefix* and a null character in each encoding that a file may use."""
    yield placeholder.encode(), os.fsencode(prefix), b"\0"
    for encoding in _WIDE_ENCODINGS:
        wide_prefix = prefix.encode(encoding, "surrogatepass")
        yield placeholder.encode(encoding), wide_prefix, "\0".encode(encoding)


def _patch_text(path: Path, placeholder: str, prefix: str) -> None:
    content = path.read_bytes()
    for old, new, _ in _spellings(placeholder, prefix):
        content = content.replace(old, new)
    shebang = re.match(b"#!" + re.escape(os.fsencode(prefix)) + rb"/bin/(.*)", content)
    if shebang and (" " in prefix or len(shebang[0]) > _MAX_SHEBANG_BYTES):
        option = b"-S " if b" " in shebang[1].strip() else b""
        content = b"#!/usr/bin/env " + option + content[shebang.start(1) :]
    path.write_bytes(content)


def _patch_binary(path: Path, placeholder: str, prefix: str) -> None:
    """Replace the *placeholder* in each C string, which is padded to keep its length."""
    # Reading a large library could exceed the job's memory limit.
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as content:
        for old, new, null in _spellings(placeholder, prefix):
            if len(new) > len(old):
                raise SlaveError(
                    f"its path would have {len(new)} bytes, but {path.name} has room for "
                    f"{len(old)}; move BOINC's data directory to a shorter path"
                )
            character = b"(?!" + null + b")" + b"." * len(null)
            strings = re.finditer(re.escape(old) + b"(?:" + character + b")*", content, re.DOTALL)
            for start, end in [match.span() for match in strings]:
                patched = content[start:end].replace(old, new)
                content[start:end] = patched.ljust(end - start, b"\0")


# The steps that need the prefix at its final path.


def _finish(prefix: Path, commands: Iterable[str], busy_file: str) -> list[str]:
    """Run the packages' scripts, and write the *commands*; return the names of all files."""
    names = [_VARIABLES_FILE]
    for manifest in json.loads((prefix / _MANIFESTS_FILE).read_bytes()):
        names += manifest["files"]
        if script := manifest["post_link"]:
            variables = {**_base_variables(prefix), **manifest["script_variables"]}
            variables["PREFIX"] = str(prefix)
            _run_shell(script, [str(prefix / script)], variables, busy_file)
    variables = _activation_variables(prefix, busy_file)
    search_path = [each for each in variables.pop("PATH").split(":") if str(prefix) in each]
    write_atomically(str(prefix / _VARIABLES_FILE), json.dumps(variables).encode())
    for command in commands:
        name = f"{_COMMANDS_DIRECTORY}/{command}"
        path = package_cache.new_file(str(prefix), name)
        write_atomically(path, _launcher(prefix, command, search_path, variables))
        os.chmod(path, 0o755)
        names.append(name)
    return names


def _base_variables(prefix: Path) -> dict[str, str]:
    """Return the environment of a package's scripts, whose home is the *prefix*."""
    variables = dict.fromkeys(("CONDA_PREFIX", "HOME", "TMPDIR"), str(prefix))
    return {**variables, "PATH": f"{prefix}/bin:{os.environ.get('PATH', os.defpath)}"}


def _activation_variables(prefix: Path, busy_file: str) -> dict[str, str]:
    """Return ``PATH``, and the other variables that ``conda activate`` would set."""
    base = _base_variables(prefix)
    declared = dict(base)
    for path in sorted(prefix.glob("etc/conda/env_vars.d/*.json")):
        declared.update(json.loads(path.read_bytes()))
    output = _run_shell("activation", ["-c", f"{ACTIVATE}env -0"], declared, busy_file)
    variables = {"PATH": base["PATH"]}
    for entry in os.fsdecode(output).split("\0"):
        name, _, value = entry.partition("=")
        if name.isidentifier() and name not in _SHELL_VARIABLES and value != base.get(name):
            variables[name] = value
    return variables


def _run_shell(step: str, arguments: list[str], variables: dict[str, str], busy_file: str) -> bytes:
    command = [shutil.which("bash") or "/bin/sh", *arguments]
    with subprocess.Popen(
        command,
        env=variables,
        cwd=variables["CONDA_PREFIX"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as shell:
        while shell.returncode is None:
            package_cache.touch(busy_file)
            with suppress(subprocess.TimeoutExpired):
                output, errors = shell.communicate(timeout=1)
    if shell.returncode:
        cause = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise SlaveError(
            f"{step} has exited with {shell.returncode} ({cause}); try another version"
        )
    return output


def _launcher(
    prefix: Path, command: str, search_path: list[str], variables: Mapping[str, str]
) -> bytes:
    lines = [
        "#!/bin/sh",
        f"export CONDA_PREFIX={quote(str(prefix))}",
        f'export PATH={quote(":".join(search_path))}:"$PATH"',
    ]
    if (prefix / "bin" / "python").exists():
        lines.append(f"unset {' '.join(_PYTHON_VARIABLES)}")
    for name, value in variables.items():
        if name == "PYTHONPATH":  # the job has one too, unless it was unset above
            lines.append(f'export {name}={quote(value)}"${{{name}:+:${name}}}"')
        else:  # as in an activated environment, a job may give the program another value
            lines.append(f'[ "${{{name}+set}}" ] || export {name}={quote(value)}')
    lines.append(f'exec {quote(str(prefix / "bin" / command))} "$@"\n')
    return os.fsencode("\n".join(lines))
