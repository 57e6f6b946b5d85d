"""The texts that `pyboinc setup` installs in a project: a template, XML elements and a README."""

from __future__ import annotations

PLATFORM_TITLES = {
    "x86_64-pc-linux-gnu": "Linux on an AMD or Intel processor, 64 bits",
    "i686-pc-linux-gnu": "Linux on an AMD or Intel processor, 32 bits",
    "aarch64-unknown-linux-gnu": "Linux on ARM, 64 bits",
    "arm-unknown-linux-gnueabihf": "Linux on ARM, 32 bits, hardware floating point",
    "x86_64-apple-darwin": "macOS on an Intel processor",
    "arm64-apple-darwin": "macOS on Apple silicon",
    "windows_x86_64": "Windows on an AMD or Intel processor, 64 bits",
    "windows_intelx86": "Windows on an AMD or Intel processor, 32 bits",
    "windows_arm64": "Windows on ARM, 64 bits",
}
"""The names that the project's web pages show for platforms."""

_OUTPUT_TEMPLATE = """\
<output_template>
    <file_info>
        <name><OUTFILE_0/></name>
        <generated_locally/>
        <upload_when_present/>
        <max_nbytes>{limit}</max_nbytes>
        <url><UPLOAD_URL/></url>
    </file_info>
    <result>
        <file_ref>
            <file_name><OUTFILE_0/></file_name>
            <open_name>out</open_name>{optional}
        </file_ref>
        <report_immediately/>
    </result>
</output_template>
"""

README = """\
PyBOINC's part of this project, made by `pyboinc setup`; `pyboinc setup --remove` undoes it.
A user's Python program submits a batch of jobs, and receives their outputs in a directory.

batches/     A file for each running batch.  Its lines are the directory for the outputs, the
             program's directory and, optionally, the third-party modules that the jobs import.
failed/      For each batch, a line for each failed job, written by bin/pyboinc_assimilate: the
             workunit's name, ID and error mask (0: it succeeded, but its output is missing).
             BATCH.replaced lists workunits with outdated code, whose outputs are discarded.
kept/        Outputs that could not be delivered; the batch's program collects them from here.
archives/    For each batch, the archives of job code that it needs in the download directory.
public_key   The key with which volunteers' computers verify those archives.
setup.json   The changes that `pyboinc setup` made to this project.
"""


def output_template(max_bytes: int, is_optional: bool) -> str:
    """Return the template that describes a job's output file to BOINC's client.

    If the output *is_optional*, the client does not treat its absence as an error.  Without
    ``<report_immediately/>``, hosts would report only when they next ask for work.
    """
    optional = "\n            <optional/>" if is_optional else ""
    return _OUTPUT_TEMPLATE.format(limit=max_bytes, optional=optional)


def daemon_xml(name: str, command: str) -> str:
    """Return a ``<daemon>`` element for config.xml, whose log and pid files are called *name*."""
    return (
        "<daemon>\n"
        f"    <cmd>{command}</cmd>\n"
        f"    <output>{name}.log</output>\n"
        f"    <pid_file>{name}.pid</pid_file>\n"
        "</daemon>"
    )


def project_entry_xml(tag: str, name: str, title: str) -> str:
    """Return an ``<app>`` or a ``<platform>`` element for project.xml."""
    return (
        f"<{tag}>\n"
        f"    <name>{name}</name>\n"
        f"    <user_friendly_name>{title}</user_friendly_name>\n"
        f"</{tag}>"
    )
