"""Keeps a further line of a host's log record from passing for a record of its own.

Tables and tracebacks have several lines too, and must stay as they are.  So a line is marked only
if it begins as the handler's format begins each record.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable
from copy import copy

from pyboinc.slave.calls.log_records import loggers_by_name

_MARK = "| "
_FIELD_PATTERN = re.compile(r"%\(\w+\)[^a-zA-Z]*[a-zA-Z]|\$?\{\w[^}]*\}|\$\w+")  # of any style


def mark_imitated_lines(record: logging.LogRecord, handler: logging.Handler) -> logging.LogRecord:
    """Return *record*, or a copy in which the lines that look like *handler*'s are marked."""
    attributes = vars(record).items()
    texts = {name: text for name, text in attributes if type(text) is str and "\n" in text}
    # A formatter puts each of these two on a new line.
    appended = {name: text for name, text in attributes if name in ("exc_text", "stack_info")}
    if not (texts or any(appended.values())) or handler.formatter is None:
        return record
    beginning = _pattern_of_beginning(handler.formatter, record)
    if not beginning:
        return record
    marked = copy(record)
    for name, text in (texts | appended).items():
        line_start = "(?m:^)" if name in appended else r"(?<=\n)"
        setattr(marked, name, text and re.sub(f"{line_start}(?= *+{beginning})", _MARK, text))
    return marked


def _pattern_of_beginning(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    """Return a regular expression for what *formatter* writes before a message.

    Its repetitions are possessive, so that no text of a host can make it slow.
    """
    layout = getattr(formatter, "_fmt", None) or ""
    has_time_or_level = re.search("asctime|levelname", layout.partition("message")[0])
    literals = [re.sub(r"\x1b\[[0-9;]*m", "", text) for text in _FIELD_PATTERN.split(layout)]
    parts = list(map(re.escape, literals[0].split()))
    for field, following in zip(_FIELD_PATTERN.findall(layout), literals[1:], strict=True):
        name = re.findall(r"\w+", field)[0]
        match name:
            case "message" | "msg":
                break
            case "asctime":
                time = formatter.formatTime(record, formatter.datefmt)
                parts.append(re.sub(r"\w+", r"\\w++", re.escape(time)))
            case "levelname":
                parts.append(_any_of(logging.getLevelNamesMapping()))
            case "name":
                parts.append(_any_of(logger.name for logger in loggers_by_name().values()))
            case _ if not has_time_or_level:  # otherwise any line with a word would match
                parts.append(re.escape(str(getattr(record, name, ""))))
            case _:
                parts.append(rf"[^\s{re.escape(following[:1])}]++")
        parts += map(re.escape, following.split())
    return " *+".join(parts)


def _any_of(words: Iterable[str]) -> str:
    return rf"(?:{'|'.join(map(re.escape, words))})\b"
