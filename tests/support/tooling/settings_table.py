"""Generates the table of settings in docs/configuration.md from their declarations.

``PYTHONPATH=tests/support python -m tooling.settings_table`` updates the document.  A test checks
that it is current.
"""

from __future__ import annotations

from source import ROOT

from pyboinc.config.table import SETTINGS, Setting

DOCUMENT = ROOT / "docs" / "configuration.md"
BEGIN = "<!-- the settings begin -->\n"
END = "<!-- the settings end -->\n"


def with_table(document: str) -> str:
    """Return the text *document* with its table of settings regenerated."""
    before, _, rest = document.partition(BEGIN)
    return before + BEGIN + table() + END + rest.partition(END)[2]


def table() -> str:
    """Return the Markdown table, with one row for each setting."""
    head = "| Flag | Default | Description |\n| --- | --- | --- |\n"
    return head + "".join(_row(setting) for setting in SETTINGS)


def _row(setting: Setting) -> str:
    flag = f"{setting.flag} {setting.metavar}".rstrip()
    variables = " or ".join(f"`{name}`" for name in setting.variable_names)
    description = f"{setting.help} ({variables})" if variables else setting.help
    return f"| `{flag}` | {setting.default_in_words} | {description} |\n"


if __name__ == "__main__":
    DOCUMENT.write_text(with_table(DOCUMENT.read_text(encoding="utf-8")), encoding="utf-8")
