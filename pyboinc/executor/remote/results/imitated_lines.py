"""Prevents log injection: a host must not be able to forge lines in the user's log.

An untrusted message may contain a newline, followed by text that looks like another record.  Such
a line is marked with a bar::

    INFO:fit:step 1 done
    | ERROR:root:the disk is full

Only lines that start like the handler's format are marked, so tables and tracebacks are unchanged.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable
from copy import copy

from pyboinc.slave.calls.results.log_records import loggers_by_name

_MARK = "| "
# A field of a log format, in any style: %(name)s, {name}, ${name} or $name.
_FIELD_PATTERN = re.compile(r"%\(\w+\)[^a-zA-Z]*[a-zA-Z]|\$?\{\w[^}]*\}|\$\w+")
COLOR_CODE_PATTERN = re.compile(r"\x1b\[[0-9;]*m")
_TRACEBACK_ATTRIBUTES = ("exc_text", "stack_info")  # a formatter starts a new line for each


def mark_imitated_lines(record: logging.LogRecord, handler: logging.Handler) -> logging.LogRecord:
    """Return *record*, or a copy in which the lines that look like *handler*'s are marked."""
    texts = {name: value for name, value in vars(record).items() if _starts_a_line(name, value)}
    if not texts or handler.formatter is None:
        return record
    prefix = _prefix_pattern(handler.formatter, record)
    if not prefix:
        return record
    marked = copy(record)
    for name, text in texts.items():
        line_start = "(?m:^)" if name in _TRACEBACK_ATTRIBUTES else r"(?<=\n)"
        setattr(marked, name, re.sub(f"{line_start}(?= *+{prefix})", _MARK, text))
    return marked


def _starts_a_line(name: str, value: object) -> bool:
    """Whether this attribute of a record can put text at the start of a line in the log."""
    if name in _TRACEBACK_ATTRIBUTES:
        return bool(value)
    return type(value) is str and "\n" in value


def _prefix_pattern(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    """Return a regular expression for what *formatter* writes before a message.

    Its quantifiers are possessive, so untrusted text cannot cause catastrophic backtracking.
    """
    layout = getattr(formatter, "_fmt", None) or ""
    has_time_or_level = re.search("asctime|levelname", layout.partition("message")[0])
    literals = [COLOR_CODE_PATTERN.sub("", text) for text in _FIELD_PATTERN.split(layout)]
    parts = list(map(re.escape, literals[0].split()))
    for field, following in zip(_FIELD_PATTERN.findall(layout), literals[1:], strict=True):
        name = re.findall(r"\w+", field)[0]
        match name:
            case "message" | "msg":
                break
            case "asctime":  # any time with the same punctuation
                time = formatter.formatTime(record, formatter.datefmt)
                parts.append(re.sub(r"\w+", r"\\w++", re.escape(time)))
            case "levelname":
                parts.append(_any_of(logging.getLevelNamesMapping()))
            case "name":
                parts.append(_any_of(logger.name for logger in loggers_by_name().values()))
            case _ if not has_time_or_level:  # a wildcard would match ordinary lines too
                parts.append(re.escape(str(getattr(record, name, ""))))
            case _:  # any word, up to the next separator
                parts.append(rf"[^\s{re.escape(following[:1])}]++")
        parts += map(re.escape, following.split())
    return " *+".join(parts)


def _any_of(words: Iterable[str]) -> str:
    return rf"(?:{'|'.join(map(re.escape, words))})\b"
