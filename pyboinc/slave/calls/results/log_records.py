"""Carries what calls log on a host to the handlers of the submitting program.

In a forked worker, a call's loggers have the program's levels and handlers, wherever those were set
up.  On a host they get the same levels, and one collecting handler in place of the program's.
Handlers that a call or the initializer adds work on the host, as they would in a worker.  A filter
that a logger has on the host is applied there, and the submitting program applies the others.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import Any, Callable, Mapping, Sequence

from pyboinc.slave.calls.results.call_report import MAX_REPORT_BYTES, shorten_text
from pyboinc.slave.calls.results.log_values import encode_value

HANDLING_LOGGER = "pyboinc_logger"
"""The key of a record that names the logger whose handlers get it; "" for the root logger."""

APPLIED_FILTERS = "pyboinc_filters"
"""The key of a record that names the filters which it has passed on the host."""

LAST_RESORT = " last resort"
"""The logger name for ``logging.lastResort``, which prints the records that have no handler."""

# The result of `describe_loggers` has these special keys too.  Their leading space keeps them apart
# from the names of loggers.
_DISABLED_LEVEL = " disabled"  # the key for the level of `logging.disable`
_MAY_REDACT = " may redact "  # precedes the name of a logger that may remove secrets from records

_NO_HANDLERS = -1  # in place of the lowest level of a logger's handlers
_MAX_CHARACTERS = 20_000
_BYTES_FOR_ATTRIBUTES = 400
_LAST_RECORDS = 100  # kept even beyond the size limit, because they show how the call ended
_LOCAL_ATTRIBUTES = frozenset({"args", "exc_info", "message", "asctime", "relativeCreated"})


def loggers_by_name() -> dict[str, logging.Logger]:
    named = dict(logging.root.manager.loggerDict).items()
    loggers = {name: logger for name, logger in named if isinstance(logger, logging.Logger)}
    return {**loggers, "": logging.root}


def filter_name(log_filter: object) -> str:
    """Return a name that a logger's filter has both on a host and in the submitting program."""
    code = getattr(log_filter, "__code__", None)
    return f"{code.co_name}:{code.co_firstlineno}" if code else type(log_filter).__qualname__


def describe_loggers() -> dict[str, Sequence[int]]:
    """Return each configured logger's level, ``propagate``, and the lowest level of its handlers.

    For example, ``logging.basicConfig(level=logging.INFO)`` gives ``{"": (20, True, 0)}``.
    A fourth item, True, marks a logger whose class is defined by its own package.  A host must
    leave it to that package to create the logger.
    """
    descriptions: dict[str, Sequence[int]] = {}
    redacting: dict[str, Sequence[int]] = {}
    for name, logger in loggers_by_name().items():
        handlers = [
            handler for handler in logger.handlers if type(handler) is not logging.NullHandler
        ]
        lowest = min((handler.level for handler in handlers), default=_NO_HANDLERS)
        description = logger.level, logger.propagate, lowest
        default_level = logging.NOTSET if name else logging.WARNING
        if description != (default_level, True, _NO_HANDLERS):
            has_own_class = type(logger).__module__.split(".")[0] == name.split(".")[0]
            descriptions[name] = (*description, True) if has_own_class else description

        if logger.filters or any(map(_may_redact, handlers)):
            redacting[_MAY_REDACT + name] = ()
        may_drop_records = logger.filters or logger.disabled
        if may_drop_records and logging.lastResort and not logger.hasHandlers():
            descriptions[LAST_RESORT] = (logging.lastResort.level,)

    if logging.root.manager.disable:
        descriptions[_DISABLED_LEVEL] = (logging.root.manager.disable,)
    return {**descriptions, **redacting} if descriptions else {}


def _may_redact(handler: logging.Handler) -> bool:
    """Whether *handler* has code of the user's that could remove a secret from a record."""
    return bool(handler.filters) or type(handler.formatter) not in (logging.Formatter, type(None))


class RecordCollector:
    """Collects log records on a host, as dictionaries that JSON can encode.

    *loggers* is the result of :func:`describe_loggers` in the submitting program.  *mark_paths*
    makes the host's paths in a text portable.  *show* gets each record's message at once, unless
    a filter or a formatter of the program might take a secret out of it.
    """

    def __init__(
        self,
        loggers: Mapping[str, Sequence[int]],
        mark_paths: Callable[[str], str],
        show: Callable[[str], None] | None = None,
    ) -> None:
        self._show = show
        self._last_shown: logging.LogRecord | None = None  # several loggers may handle a record
        self._mark_paths = mark_paths
        self._records: list[dict[str, Any]] = []
        self._last: deque[dict[str, Any]] = deque(maxlen=_LAST_RECORDS)
        self._bytes = 0
        self._dropped = 0
        self._redacting: set[str] = set()
        for name, description in loggers.items():
            self._configure(name, description)

    def _configure(self, name: str, description: Sequence[int]) -> None:
        if name == _DISABLED_LEVEL:
            logging.disable(description[0])
        elif name.startswith(_MAY_REDACT):
            self._redacting.add(name[len(_MAY_REDACT) :])
        elif name == LAST_RESORT:
            logging.lastResort = _Handler(name, description[0], self._add)
        else:
            level, propagates, handler_level, *has_own_class = description
            if has_own_class and name not in loggers_by_name():
                return  # astropy, for example, could not be imported afterwards
            logger = logging.getLogger(name)
            logger.setLevel(level)
            logger.propagate = bool(propagates)
            if handler_level > _NO_HANDLERS:
                logger.handlers = [_Handler(name, handler_level, self._add)]

    def _add(self, logger: str, record: logging.LogRecord) -> None:
        """Collect a *record*.  Of those beyond the size limit, only the last few are kept."""
        encoded = self._encode(logger, record)
        if self._show and record is not self._last_shown and self._may_show(record.name):
            self._last_shown = record
            self._show(f"{record.levelname}:{record.name}:{record.getMessage()}\n")
        if self._bytes <= MAX_REPORT_BYTES // 2:
            self._records.append(encoded)
            self._bytes += _estimate_size(encoded)
            return
        if len(self._last) == _LAST_RECORDS:
            self._dropped += 1
        self._last.append(encoded)

    def _may_show(self, origin: str) -> bool:
        """Whether neither the logger *origin* nor an ancestor may redact its records."""
        # The root logger, "", is an ancestor of every logger.
        return not any(not name or f"{origin}.".startswith(f"{name}.") for name in self._redacting)

    def _encode(self, logger: str, record: logging.LogRecord) -> dict[str, Any]:
        attributes = {**vars(record), "msg": record.getMessage(), HANDLING_LOGGER: logger}
        if record.exc_info and not record.exc_text:
            attributes["exc_text"] = logging.Formatter().formatException(record.exc_info)
        origin = logging.root.manager.loggerDict.get(record.name, logging.root)
        plain = {
            str(name): encode_value(value, self._convert_text)
            for name, value in attributes.items()
            if name not in _LOCAL_ATTRIBUTES
        }
        if isinstance(origin, logging.Logger) and origin.filters:
            plain[APPLIED_FILTERS] = list(map(filter_name, origin.filters))
        return plain

    def _convert_text(self, text: str) -> str:
        return shorten_text(self._mark_paths(text), _MAX_CHARACTERS)

    def take(self) -> tuple[list[dict[str, Any]], int]:
        """Remove and return the collected records, with the number that were dropped."""
        taken = [*self._records, *self._last], self._dropped
        self._last.clear()
        self._records = []
        self._bytes = 0
        self._dropped = 0
        return taken


def _estimate_size(record: Mapping[str, Any]) -> int:
    text_size = len(record["msg"]) + len(record["exc_text"] or "")
    container_size = sum(len(str(value)) for value in record.values() if type(value) is list)
    return _BYTES_FOR_ATTRIBUTES + text_size + container_size


class _Handler(logging.Handler):
    """Passes each record to *add*, with the name of the *logger* that this handler is on."""

    def __init__(
        self, logger: str, level: int, add: Callable[[str, logging.LogRecord], None]
    ) -> None:
        super().__init__(level)
        self._logger = logger
        self._add = add

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._add(self._logger, record)
        except Exception:  # noqa: BLE001  # as in any handler, a bad format is printed, not raised
            self.handleError(record)
