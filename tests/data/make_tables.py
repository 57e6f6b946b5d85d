"""Write tests/data/tables.json.gz: the values of codec_tables as `encode` writes them.

    python tests/data/make_tables.py PYTHON...

Each PYTHON is an interpreter with a version of pandas.  What several wrote alike is kept once.
"""

from __future__ import annotations

import gzip
import json
import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent

WRITER = """
import base64, json
import codec_tables, pandas
from pyboinc.codec import encode
for name, value in codec_tables.values().items():
    print(json.dumps([pandas.__version__, name, base64.b64encode(encode(value)).decode()]))
"""


def main() -> None:
    """Run every interpreter and put together what they wrote."""
    kept: dict[tuple[str, str], str] = {}
    path = os.pathsep.join([str(HERE.parent / "support/codec_cases"), str(HERE.parents[1])])
    for python in sys.argv[1:]:
        command = [python, "-W", "ignore", "-c", WRITER]
        environment = {**os.environ, "PYTHONPATH": path}
        written = subprocess.run(command, env=environment, check=True, stdout=-1, text=True).stdout
        for line in written.splitlines():
            version, name, data = json.loads(line)
            kept.setdefault((name, data), version)
    rows = [[version, name, data] for (name, data), version in kept.items()]
    packed = gzip.compress(json.dumps(rows, indent=0).encode(), mtime=0)
    (HERE / "tables.json.gz").write_bytes(packed)
    print(f"{len(rows)} values, {len(packed)} bytes")


if __name__ == "__main__":
    main()
