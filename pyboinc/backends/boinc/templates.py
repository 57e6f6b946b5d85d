"""Writes input templates, which tell BOINC's create_work about a job's files and limits.

The defaults of create_work have changed over the years, so a template sets every limit.  Templates
are immutable and named by a hash of their content, so jobs with the same limits share one.
"""

from __future__ import annotations

import math
import os
from hashlib import sha256

from pyboinc import disk
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.staging import write_shared_file
from pyboinc.config.limits import Limits

_ARCHIVE_LIFETIME_SECONDS = 2 * 86400
"""How long a host caches the archive of the user's code after the last job that needed it."""

# File 0 is the archive of the user's code, which hosts keep; file 1 is the job's input.
_TEMPLATE = """\
<input_template>
    <file_info>
        <number>0</number>
        <no_delete/>
        <sticky/>
        <sticky_lifetime>{lifetime}</sticky_lifetime>
    </file_info>
    <file_info>
        <number>1</number>
    </file_info>
    <workunit>
        <file_ref>
            <file_number>0</file_number>
            <open_name>slave.zip</open_name>
        </file_ref>
        <file_ref>
            <file_number>1</file_number>
            <open_name>in</open_name>
        </file_ref>
{columns}
    </workunit>
</input_template>
"""


def workunit_columns(limits: Limits) -> dict[str, float]:
    """Return the columns of a workunit's row for these *limits*, rounded as in a template."""
    columns = limits.workunit()
    # Round up, because with a delay bound of 0 seconds every result would be late.
    columns["delay_bound"] = math.ceil(limits.delay_bound)
    return {
        name: float(_format_number(number)) if isinstance(number, float) else number
        for name, number in columns.items()
    }


def input_template(limits: Limits) -> str:
    columns = workunit_columns(limits)
    del columns["priority"]  # create_work takes it as an option, not from the template
    lines = [
        f"        <{name}>{_format_number(number)}</{name}>" for name, number in columns.items()
    ]
    return _TEMPLATE.format(lifetime=_ARCHIVE_LIFETIME_SECONDS, columns="\n".join(lines))


def _format_number(number: float) -> str:
    return repr(number) if isinstance(number, int) else f"{number:.10g}"


def template_path(app: str, text: str) -> str:
    """Return the path, relative to the project, of the input template with this *text*."""
    return f"templates/{app}_{sha256(text.encode()).hexdigest()[:16]}_in"


def ensure_template(project: Project, limits: Limits) -> str:
    """Write the template for jobs with these *limits*, if there is none yet; return its path."""
    text = input_template(limits)
    name = template_path(project.app, text)
    path = project.root / name
    if not path.exists():
        disk.crash_point("template", name)
        # Another process may be writing the same template, so the temporary name includes the PID.
        temporary = path.with_name(f".{path.name}.{os.getpid()}")
        with disk.wrap_os_errors("write", path):
            write_shared_file(temporary, text.encode())
            os.rename(temporary, path)
    return name
