"""Generalizes the file names that a few calls used into glob patterns for all calls.

    >>> derive_patterns([{"data/set1.csv", "gain.txt"}, {"data/set8.csv", "gain.txt"}])
    ['data/set[0-9]*.csv', 'gain.txt']

A name that every call uses is kept literally.  In other names, numbers become wildcards.  If that
is not enough, the name is paired with the most similar name of another call, and the words that
differ become a wildcard:

    >>> derive_patterns([{"map_north.png"}, {"map_south.png"}])
    ['map_*.png']

See ``output_patterns.covers`` for the matching rules.
"""

from __future__ import annotations

import glob
import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence, Set
from fnmatch import fnmatchcase
from glob import escape
from itertools import takewhile
from operator import eq

from pyboinc.slave.calls.files.output_patterns import covers, split_parents

NUMBER_PATTERN = re.compile(r"[0-9]+(?:\.[0-9]+)*")
_WORD_PATTERN = re.compile(r"[^\W_]+|.", re.DOTALL)
_ANY_NUMBER = "[0-9]*"

_MAX_NAMES_COMPARED = 100
"""Beyond this many patterns for one call, it gets one per directory and suffix instead."""


def derive_patterns(names_by_call: Iterable[Set[str]]) -> list[str]:
    """Return patterns that match the file names of the given calls, and similar names."""
    calls = [names for names in names_by_call if names]
    common = set(calls[0]).intersection(*calls) if len(calls) > 1 else set()
    patterns = set(map(escape, common))
    examples_by_call = [_examples_by_pattern(names - common) for names in calls]
    for index, examples in enumerate(examples_by_call):
        next_examples = examples_by_call[(index + 1) % len(calls)]
        patterns.update(_generalize(examples, next_examples))
    all_names = [name for names in calls for name in names]
    return sorted(_drop_redundant(patterns, all_names))


def _examples_by_pattern(names: Set[str]) -> dict[str, str]:
    """Group *names* by pattern and keep one of each: ``{"set[0-9]*.csv": "set8.csv"}``."""
    examples = {_with_any_numbers(name): name for name in sorted(names)}
    if len(examples) > _MAX_NAMES_COMPARED:
        return {with_any_stem(name): name for name in examples.values()}
    return examples


def _generalize(examples: dict[str, str], other_examples: dict[str, str]) -> Iterator[str]:
    """Yield one call's patterns, widened where necessary to match another call's files too.

    Both arguments are results of :func:`_examples_by_pattern`.
    """
    unmatched = [name for pattern, name in other_examples.items() if pattern not in examples]
    for pattern, name in examples.items():
        similar = None if pattern in other_examples else _most_similar(name, unmatched)
        merged = pattern if similar is None else _merge_paths(name, similar)
        if pattern == _with_any_numbers(name):
            yield merged
        else:  # the pattern already matches any stem, so only its directory is widened
            yield posixpath.join(posixpath.dirname(merged), posixpath.basename(pattern))


def with_any_stem(name: str) -> str:
    """Replace the stem of *name* with a wildcard: ``in/a.csv`` gives ``in/*.csv``."""
    directory, file = posixpath.split(name)
    stem = ".*" if file.startswith(".") else "*"
    return posixpath.join(escape(directory), stem + escape(_suffix(file)))


def with_any_words(pattern: str) -> str:
    """Widen the number wildcards to any text: ``chr[0-9]*.fa`` gives ``chr*.fa``."""
    return pattern.replace(_ANY_NUMBER, "*").replace("**", "*")


def has_plain_numbers(pattern: str, name: str) -> bool:
    """Whether each ``[0-9]*`` in *pattern* matches only a number in *name*, with no extra text.

    >>> [has_plain_numbers("s[0-9]*.csv", name) for name in ("s12.5.csv", "s1_addresses.csv")]
    [True, False]
    """
    if _ANY_NUMBER not in pattern:
        return True
    return fnmatchcase(with_zeros(name), with_zeros(pattern.replace(_ANY_NUMBER, "0")))


def with_zeros(name: str) -> str:
    """Return *name* with 0 in place of each number."""
    return NUMBER_PATTERN.sub("0", name)


def _suffix(file: str) -> str:
    """Return the suffix of *file*; "" if it is part of a number, as in ``run_0.5``."""
    suffix = posixpath.splitext(file)[1]
    return suffix if suffix[1:2].isalpha() or suffix[1:3] == "7z" else ""


def numbered_series(text: str) -> str:
    """Return a pattern for *text* with a wildcard in place of each number."""
    return _ANY_NUMBER.join(map(escape, NUMBER_PATTERN.split(text)))


def _with_any_numbers(name: str) -> str:
    """Put wildcards for the numbers in the last part of *name*, except in its suffix."""
    directory, file = posixpath.split(name)
    return posixpath.join(escape(directory), _file_with_any_numbers(file))


def _file_with_any_numbers(file: str) -> str:
    suffix = _suffix(file)
    return numbered_series(file.removesuffix(suffix)) + escape(suffix)


def _most_similar(name: str, others: Iterable[str]) -> str | None:
    """Return the closest name in *others* with the same depth, suffix and hidden parts."""
    parts = name.split("/")

    def shape(text: str) -> tuple[object, ...]:
        hidden = [part if part.startswith(".") else "" for part in text.split("/")[:-1]]
        file = posixpath.basename(text)
        levels_up, _ = split_parents(text)
        return levels_up, hidden, _suffix(file), file.startswith(".")

    def similarity(other: str) -> tuple[int, int]:
        # Prefer more equal components, and then a longer, and so more specific, pattern.
        return sum(map(eq, parts, other.split("/"))), len(_merge_paths(name, other))

    return max(
        (other for other in others if shape(other) == shape(name)), key=similarity, default=None
    )


def _merge_paths(name: str, other: str) -> str:
    """Return a pattern that matches two paths of the same depth and suffix."""
    *directories, file = name.split("/")
    *other_directories, other_file = other.split("/")
    pairs = zip(directories, other_directories, strict=True)
    merged = [escape(one) if one == two else _merge_components(one, two) for one, two in pairs]
    suffix = _suffix(file)
    if file == other_file:
        return "/".join([*merged, _file_with_any_numbers(file)])
    stem = _merge_components(file.removesuffix(suffix), other_file.removesuffix(suffix))
    return "/".join([*merged, stem + escape(suffix)])


def _merge_components(text: str, other: str) -> str:
    """Return a pattern for two path components, keeping their common first and last words."""
    if numbered_series(text) == numbered_series(other):
        return numbered_series(text)
    words = _WORD_PATTERN.findall(text)
    other_words = _WORD_PATTERN.findall(other)
    start = [*_common_start(words, other_words)]
    rests = words[len(start) :], other_words[len(start) :]
    end = [*_common_start(*map(reversed, rests))]
    pattern = f"{numbered_series(''.join(start))}*{numbered_series(''.join(reversed(end)))}"
    return pattern.replace("**", "*")


def _common_start(words: Iterable[str], others: Iterable[str]) -> Iterator[str]:
    pairs = takewhile(lambda pair: eq(*pair), zip(words, others, strict=False))
    return (word for word, _ in pairs)


def _drop_redundant(patterns: Set[str], names: Sequence[str]) -> set[str]:
    """Drop each pattern that matches a strict subset of the *names* that another one matches."""
    if len(patterns) > _MAX_NAMES_COMPARED:
        return set(patterns)
    matches = {pattern: {name for name in names if covers(pattern, name)} for pattern in patterns}
    return {
        pattern
        for pattern in patterns
        if not any(matches[pattern] < other for other in matches.values())
    }


def find_matches(job_directory: str, patterns: Iterable[str]) -> Iterator[str]:
    """Yield the names of the files and directories that derived *patterns* match."""
    for pattern in patterns:
        yield from glob.iglob(pattern, root_dir=job_directory)
