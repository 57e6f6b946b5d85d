"""``make quick`` chooses tests by what was changed together before."""

from __future__ import annotations

import quick


def test_the_closest_tests_come_first() -> None:
    """A test that is itself changed, then by commits; one that touched everything says nothing."""
    codec, config, cli = (f"tests/test_{name}.py" for name in ("codec", "config", "cli"))
    commits = [
        {"pyboinc/disk.py", config, codec},
        {"pyboinc/disk.py", codec},
        {"pyboinc/errors.py", cli},
        {"pyboinc/disk.py", cli, *(f"docs/{number}.md" for number in range(50))},
    ]
    assert quick.tests_of({"pyboinc/disk.py"}, commits) == [codec, config]
    assert quick.tests_of({"pyboinc/disk.py", cli}, commits) == [cli, codec, config]
