"""Derives narrow patterns for the files of all calls from those of a few.

    >>> derive_patterns([{"data/set1.csv", "gain.txt"}, {"data/set8.csv", "gain.txt"}])
    ['data/set[0-9]*.csv', 'gain.txt']

A name that all the calls use stays as it is.  In any other, each number may vary.  So may the words
in which it differs from the most similar name of another call.  ``output_patterns.covers`` says how
these patterns match.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence, Set
from fnmatch import fnmatchcase
from glob import escape
from itertools import takewhile
from operator import eq

from pyboinc.slave.calls.output_patterns import covers, split_parents

_NUMBER_PATTERN = re.compile(r"[0-9]+(?:\.[0-9]+)*")
_WORD_PATTERN = re.compile(r"[^\W_]+|.", re.DOTALL)
_ANY_NUMBER = "[0-9]*"

_MAX_NAMES_COMPARED = 100
"""A call that uses more kinds of names gets a pattern for each directory and suffix."""


def derive_patterns(names_by_call: Iterable[Set[str]]) -> list[str]:
    """Return patterns that cover the names that each call has used, and those like them.

    A name's *kind* is the pattern in which its numbers may vary, such as ``set[0-9]*.csv``.
    """
    calls = [names for names in names_by_call if names]
    common = set(calls[0]).intersection(*calls) if len(calls) > 1 else set()
    patterns = set(map(escape, common))
    kinds_by_call = []
    for names in calls:
        kinds = {_with_any_numbers(name): name for name in sorted(names - common)}
        if len(kinds) > _MAX_NAMES_COMPARED:
            kinds = {with_any_stem(name): name for name in kinds.values()}
        kinds_by_call.append(kinds)
    for kinds, neighbour in zip(kinds_by_call, _rotated(kinds_by_call), strict=True):
        # A kind of name that both calls have needs no partner.
        others = [name for kind, name in neighbour.items() if kind not in kinds]
        for kind, name in kinds.items():
            partner = None if kind in neighbour else _most_similar(name, others)
            merged = kind if partner is None else _merged(name, partner)
            is_widened = kind != _with_any_numbers(name)
            patterns.add(_with_file_of(merged, kind) if is_widened else merged)
    return sorted(_without_covered(patterns, [name for names in calls for name in names]))


def with_any_stem(name: str) -> str:
    """Return a pattern for the files beside *name* that have its suffix."""
    directory, file = posixpath.split(name)
    return posixpath.join(escape(directory), _hidden_like(file, f"*{escape(_suffix(file))}"))


def with_any_words(pattern: str) -> str:
    return pattern.replace(_ANY_NUMBER, "*").replace("**", "*")


def has_plain_numbers(pattern: str, name: str) -> bool:
    """Whether a *name* that *pattern* matches has nothing but a number for each ``[0-9]*``.

    >>> [has_plain_numbers("s[0-9]*.csv", name) for name in ("s12.5.csv", "s1_addresses.csv")]
    [True, False]
    """
    if _ANY_NUMBER not in pattern:
        return True
    return fnmatchcase(with_zeros(name), with_zeros(pattern.replace(_ANY_NUMBER, "0")))


def with_zeros(name: str) -> str:
    """Return *name* with 0 in place of each number."""
    return _NUMBER_PATTERN.sub("0", name)


def _rotated(items: Sequence[dict[str, str]]) -> list[dict[str, str]]:
    return [*items[1:], *items[:1]]


def _with_file_of(pattern: str, other: str) -> str:
    return posixpath.join(posixpath.dirname(pattern), posixpath.basename(other))


def _suffix(file: str) -> str:
    suffix = posixpath.splitext(file)[1]
    return suffix if suffix[1:2].isalpha() or suffix[1:3] == "7z" else ""  # not that of "run_0.5"


def _any_numbers(text: str) -> str:
    return _ANY_NUMBER.join(map(escape, _NUMBER_PATTERN.split(text)))


def _with_any_numbers(name: str) -> str:
    directory, file = posixpath.split(name)
    return posixpath.join(escape(directory), _file_with_any_numbers(file))


def _file_with_any_numbers(file: str) -> str:
    suffix = _suffix(file)
    return _any_numbers(file.removesuffix(suffix)) + escape(suffix)


def _most_similar(name: str, others: Iterable[str]) -> str | None:
    """Return the one of *others* that most likely plays the same part in its call as *name*."""
    parts = name.split("/")

    def shape(text: str) -> tuple[object, ...]:
        hidden = [part if part.startswith(".") else "" for part in text.split("/")[:-1]]
        file = posixpath.basename(text)
        return split_parents(text)[0], hidden, _suffix(file), file.startswith(".")

    def similarity(other: str) -> tuple[int, int]:
        return sum(map(eq, parts, other.split("/"))), len(_merged(name, other))

    return max(
        (other for other in others if shape(other) == shape(name)), key=similarity, default=None
    )


def _merged(name: str, other: str) -> str:
    *directories, file = name.split("/")
    *other_directories, other_file = other.split("/")
    pairs = zip(directories, other_directories, strict=True)
    merged = [escape(own) if own == its else _merged_part(own, its) for own, its in pairs]
    suffix = _suffix(file)
    if file == other_file:
        return "/".join([*merged, _file_with_any_numbers(file)])
    stem = _merged_part(file.removesuffix(suffix), other_file.removesuffix(suffix))
    return "/".join([*merged, stem + escape(suffix)])


def _merged_part(text: str, other: str) -> str:
    """Return a pattern for two names, which keeps the words that both begin and end with."""
    if _any_numbers(text) == _any_numbers(other):
        return _any_numbers(text)
    words = _WORD_PATTERN.findall(text)
    other_words = _WORD_PATTERN.findall(other)
    start = [*_common_start(words, other_words)]
    rests = words[len(start) :], other_words[len(start) :]
    end = [*_common_start(*map(reversed, rests))]
    pattern = f"{_any_numbers(''.join(start))}*{_any_numbers(''.join(reversed(end)))}"
    return pattern.replace("**", "*")


def _common_start(words: Iterable[str], others: Iterable[str]) -> Iterator[str]:
    pairs = takewhile(lambda pair: eq(*pair), zip(words, others, strict=False))
    return (word for word, _ in pairs)


def _hidden_like(file: str, pattern: str) -> str:
    return f".{pattern}" if file.startswith(".") else pattern


def _without_covered(patterns: Set[str], names: Sequence[str]) -> set[str]:
    """Drop each pattern whose *names* a wider one matches too."""
    if len(patterns) > _MAX_NAMES_COMPARED:
        return set(patterns)
    matches = {each: {name for name in names if covers(each, name)} for each in patterns}
    return {each for each in patterns if not any(matches[each] < its for its in matches.values())}
