"""A finding points to the user's line, although other frames have relative paths too."""

import pytest
from pyboinc_simulator.checks.running.job_experiments import line_at_fault


@pytest.mark.parametrize("file", ["h5py/h5o.pyx", "main.f.call.py", ".parts/library/a.py", "/a.py"])
def test_frames_of_libraries_are_skipped(file: str) -> None:
    stderr = f'  File "main.py", line 5, in f\n  File "{file}", line 9, in g\n'
    assert line_at_fault(stderr) == "main.py:5"
