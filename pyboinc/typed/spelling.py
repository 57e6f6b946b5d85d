"""Suggests corrections for misspelt names, for messages such as "did you mean crash?"."""

from __future__ import annotations

from collections.abc import Iterable

_MIN_SIMILARITY = 0.75
"""The minimum share of letters that a typo keeps: "sead" keeps three of the four in "seed"."""


def nearest(name: str, possible: Iterable[str], cutoff: float = 0.6) -> str | None:
    """Return the word in *possible* that is most like *name*, ignoring case, or None."""
    from difflib import get_close_matches  # slow to import, and needed for errors only

    names = {word.casefold(): word for word in possible}
    near = get_close_matches(name.casefold(), list(names), 1, cutoff)
    return names[near[0]] if near else None


def suggest_name(name: str, possible: Iterable[str]) -> str:
    """Return a hint that suggests the closest of *possible* to *name*, or else lists them all."""
    names = list(possible)
    near = nearest(name, names)
    return f"did you mean {near}?" if near else f"choose from {', '.join(names)}"


def find_misspelt(name: str, possible: Iterable[str]) -> str | None:
    """Return the word in *possible* that *name* is a typo of, or None.

    This is stricter than :func:`nearest`, because *name* may well belong to another program.  It
    ignores case and punctuation, and allows about one wrong letter or a truncated ending.
    """
    typed = _letters(name)
    # People seldom mistype the first letter, so --risk is not taken for --disk.
    words = {_letters(word): word for word in possible if _letters(word)[0] == typed[:1]}
    if not words:
        return None
    cutoff = max(_MIN_SIMILARITY, (len(typed) - 1) / len(typed))
    abbreviated = (word for word in words if _abbreviates(typed, word))
    match = nearest(typed, words, cutoff) or next(abbreviated, None)
    return words[match] if match else None


def _abbreviates(typed: str, word: str) -> bool:
    """Return whether *typed* is *word* with a short ending cut off, like ``mem`` for ``memory``."""
    has_most_letters = len(word) - len(typed) <= 3 or len(typed) > 0.6 * len(word)
    return len(typed) > 2 and word.startswith(typed) and has_most_letters


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name)).casefold()
