"""The state of the loader while it reads one pickle: position, stack, costs so far, and checks.

What the opcodes do is in `opcodes`, and what the names in the bytes mean in `global_names`.
"""

from __future__ import annotations

from pyboinc.codec.class_checks import VALUE_TYPES, ascii_text, safe_repr

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Sequence

PROTOCOL = 4
"""The protocol in which values are written: the newest that all Pythons from 3.8 on know."""

_CHEAP_KEY_TYPES = frozenset([str, bytes, bool, type(None)])
# An integer below this is its own hash.  So of these only -1 and -2 have the same hash.
_HASH_MODULUS = 2**61 - 1
_MAX_KEYS_PER_HASH = 64  # more of them are no data, but an attack that makes a dictionary slow


class Refusal(ValueError):
    """Why some bytes can not become a value; `RejectedResult` is made from it."""


class NotInstalled(Refusal):
    """A value needs a library that is not installed here.  The value itself may be in order."""

    def __init__(self, library: str, value_text: str, alternative: str) -> None:
        super().__init__(
            f"the value holds {value_text}, and {library} is not installed here; "
            f"install it, or send {alternative}"
        )
        self.library = library


def describe_error(error: Exception) -> str:
    """Return the text of any *error*, for a message about the bytes that led to it."""
    if isinstance(error, Refusal):
        return str(error)
    if isinstance(error, UnicodeDecodeError):
        return "text that is not UTF-8"
    # str(error) would run code of its arguments, if these are objects.
    is_text = all(type(arg) is str for arg in error.args)
    return f"{type(error).__name__}: {ascii_text(str(error)) if is_text else ''}"


class Budget:
    """What reading one value may cost; each limit has its own reason when it is passed.

    * ``bytes``: of the pickle, and again of what its opcodes copy;
    * ``opcodes``: how many there are;
    * ``depth``: of nesting; with 200, ``repr``, ``==`` and ``copy.deepcopy`` stay safe;
    * ``integer``: the bytes of one integer; 1,700 bytes are fewer than the 4,300 digits that Python
      converts to text;
    * ``key``: the parts of one dictionary key or set item;
    * ``unfolded``: the items of built-in containers, if every shared part is written out each time.
    """

    __slots__ = ("bytes", "depth", "integer", "key", "opcodes", "unfolded")

    def __init__(
        self,
        *,
        bytes: int = 64 * 1024 * 1024,  # noqa: A002 - the word for it
        opcodes: int = 200_000,
        depth: int = 200,
        integer: int = 1_700,
        key: int = 64,
        unfolded: int = 10_000_000,
    ) -> None:
        self.bytes = bytes
        self.opcodes = opcodes
        self.depth = depth
        self.integer = integer
        self.key = key
        self.unfolded = unfolded

    def __repr__(self) -> str:
        limits = [f"{name}={getattr(self, name)}" for name in self.__slots__]
        return f"Budget({', '.join(limits)})"


class LoadContext:
    """The state of the loader while it reads the pickle *data*; `loader.load` gives the value.

    *registry* is a `Registry`.  `shapes` has its `Shape` for each class that the value contains.
    """

    def __init__(self, data: bytes, registry: Any, budget: Budget) -> None:
        self.data = data
        self.position = 2  # of the next byte to be read; the first two name the protocol
        self.opcode_offset = 1  # of the opcode that is running
        self.frame_end = 0
        self._view = memoryview(data)
        self.registry = registry
        self.budget = budget
        self.allowance = budget.bytes  # how many bytes may still be copied
        self.key_allowance = budget.opcodes  # how many parts more keys may have
        self.stack: list[Any] = []  # the items since the last MARK
        self.marks: list[list[Any]] = []  # the stacks below it
        self.memo: list[Any] = []
        self.shapes: dict[type, Any] = {}
        self.named_parts: dict[str, Any] = {}  # parts of the value that the registry has given
        self.keys_by_hash: dict[int, list[Any]] = {}
        # By the id of an object, which is kept, or its id might be used again for another object.
        self.filled: dict[int, Any] = {}  # objects that have their attributes
        self.copied_arrays: dict[int, Any] = {}  # arrays of which a table has a copy
        self.known_contents: dict[int, tuple[Any, Any]] = {}  # an array or table, and what it holds
        self.nested_defaultdicts = 0  # how many defaultdicts are in others
        self.new_flags = 0  # how many new combinations of flags there are
        self.has_sets = False

    def read(self, length: int) -> memoryview:
        """Return the next *length* bytes of the opcode's argument, which must be in its frame."""
        start, end = self.position, self.position + length
        if end > len(self.data):
            raise Refusal("the bytes end in the middle of an opcode")
        if self.opcode_offset < self.frame_end < end:
            raise Refusal("an opcode straddles the end of its frame")
        self.position = end
        return self._view[start:end]

    def read_unsigned(self, width: int) -> int:
        """Return the length or index that is written in the next *width* bytes."""
        return int.from_bytes(self.read(width), "little")

    def pop_items(self, count: int | None) -> list[Any]:
        """Take the last *count* items from the stack, or for None all since the last MARK."""
        if count is None:
            items, self.stack = self.stack, self.marks.pop()
            return items
        start = len(self.stack) - count
        if start < 0:
            raise IndexError("too few items on the stack")
        items = self.stack[start:]
        del self.stack[start:]
        return items

    def mark_filled(self, instance: Any) -> None:
        """Note that *instance* gets its attributes; refuse it if it has had them before."""
        if id(instance) in self.filled:
            raise Refusal(f"attributes of a {type(instance).__name__}, twice")
        self.filled[id(instance)] = instance

    def remember_contents(self, container: Any, contents: Sequence[Any]) -> None:
        """Remember what an array or a table holds, because `inspect_value` can not ask it."""
        if id(contents) in self.known_contents:  # a named part, which was checked before
            contents = self.known_contents[id(contents)][1]
        self.known_contents[id(container)] = container, contents

    def charge(self, size: int) -> None:
        """Count *size* bytes that are copied.  A few opcodes could copy the same bytes for ever."""
        self.allowance -= size
        if self.allowance < 0:
            raise Refusal(f"more than {self.budget.bytes} bytes of copies")

    def check_attribute_names(self, attributes: dict[Any, Any]) -> None:
        """Refuse attribute names that are not plain identifiers."""
        for name in attributes:
            if type(name) is not str or not name.isidentifier():
                raise Refusal(f"{safe_repr(name)} is not the name of an attribute")
            if name.startswith("__") and name.endswith("__"):
                raise Refusal(f"{safe_repr(name)} may not be set")

    def check_keys(self, keys: list[Any]) -> None:
        """Refuse dictionary keys and set items that are costly to hash or not values."""
        for key in keys:
            if type(key) is int:
                if abs(key) >= _HASH_MODULUS:
                    self._check_hash(key)
            elif type(key) not in _CHEAP_KEY_TYPES:
                self.check_key(key)
                self._check_hash(key)

    def check_key(self, key: Any) -> None:
        """Refuse a key with more parts than `Budget.key`, or with an unknown type in it."""
        count, parts = 0, [key]
        while parts:
            part = parts.pop()
            count += 1
            kind = type(part)
            if kind is tuple or kind is frozenset:
                parts.extend(part)
            elif kind in self.shapes:
                parts.extend(self.shapes[kind].key_parts(part))
            elif kind not in VALUE_TYPES or kind.__hash__ is None:
                raise Refusal(f"a {kind.__name__} can not be a key")
            if count + len(parts) > self.budget.key:
                raise Refusal(f"a key of more than {self.budget.key} parts")
        self.key_allowance -= count
        if self.key_allowance < 0:
            raise Refusal(f"the keys have more than {self.budget.opcodes} parts")

    def _check_hash(self, key: Any) -> None:
        """Refuse too many different keys with the same hash, which make a dictionary slow."""
        keys = self.keys_by_hash.setdefault(hash(key), [])
        if key not in keys:
            keys.append(key)
            if len(keys) > _MAX_KEYS_PER_HASH:
                raise Refusal(f"more than {_MAX_KEYS_PER_HASH} keys with the same hash")
