"""The state of the pickle loader during one load: position, stack, memo and remaining budget.

`opcodes` operates on this state.  A failed check raises `Refusal`.
"""

from __future__ import annotations

from pyboinc.codec.class_checks import VALUE_TYPES, ascii_text, safe_repr

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Sequence

PROTOCOL = 4
"""The pickle protocol used for writing; every Python from 3.8 on supports it."""

_CHEAP_KEY_TYPES = frozenset([str, bytes, bool, type(None)])
# Integers of smaller magnitude hash to themselves, so they do not collide (except -1 and -2).
_HASH_MODULUS = 2**61 - 1
_MAX_KEYS_PER_HASH = 64  # more collisions than this indicate a hash-flooding attack
_BYTES_PER_ITEM = 64  # the budget charged for one item of a container


class Refusal(ValueError):
    """The loader rejects the pickle.  Callers of `decode` see this as a `RejectedResult`."""


class NotInstalled(Refusal):
    """A value needs a library that is not installed.  The value itself may be valid."""

    def __init__(self, library: str, value_text: str, alternative: str) -> None:
        super().__init__(
            f"the value holds {value_text}, and {library} is not installed here; "
            f"install it, or send {alternative}"
        )
        self.library = library


def describe_error(error: Exception) -> str:
    """Describe an *error* raised while loading a pickle, without running user code."""
    if isinstance(error, Refusal):
        return str(error)
    if isinstance(error, UnicodeDecodeError):
        return "text that is not UTF-8"
    # str(error) would call __str__ or __repr__ of any objects among its arguments.
    is_text = all(type(arg) is str for arg in error.args)
    return f"{type(error).__name__}: {ascii_text(str(error)) if is_text else ''}"


class Budget:
    """Resource limits for decoding one value; exceeding each gives a distinct error message.

    * ``bytes``: the size of the pickle and, separately, the total that its opcodes copy;
    * ``opcodes``: the number of opcodes;
    * ``depth``: the nesting depth; at 200, ``repr``, ``==`` and ``copy.deepcopy`` are still safe;
    * ``integer``: the size of one integer in bytes; 1,700 stays below Python's limit of 4,300
      digits for conversion to text;
    * ``key``: the number of parts in one dictionary key or set item;
    * ``unfolded``: the number of items in built-in containers, with shared references expanded.
    """

    __slots__ = ("bytes", "depth", "integer", "key", "opcodes", "unfolded")

    def __init__(
        self,
        *,
        bytes: int = 64 * 1024 * 1024,  # noqa: A002 - the natural name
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
    """The loader's state while it reads the pickle *data*; pass it to `loader.load`.

    *registry* is the `Registry` of allowed classes.  `shapes` maps each class met so far to its
    `Rebuilder`, which builds and inspects instances of that class.
    """

    def __init__(self, data: bytes, registry: Any, budget: Budget) -> None:
        # Reading the bytes.
        self.data = data
        self.position = 2  # of the next byte to read; the first two give the protocol
        self.opcode_offset = 1  # of the current opcode
        self.frame_end = 0
        self._view = memoryview(data)
        # What is allowed, and how much of it has been used.
        self.registry = registry
        self.budget = budget
        self.copy_bytes_left = budget.bytes
        self.key_parts_left = budget.opcodes  # that may still be hashed
        self.nested_defaultdicts = 0  # the number of defaultdicts inside defaultdicts
        self.new_flags = 0  # the number of enum.Flag combinations created
        # The pickle machine, and what it has built so far.
        self.stack: list[Any] = []  # the items since the last MARK
        self.marks: list[list[Any]] = []  # the stacks saved by MARK opcodes
        self.memo: list[Any] = []
        self.has_sets = False
        self.rebuilders: dict[type, Any] = {}
        self.named_parts: dict[str, Any] = {}  # separately stored parts, by persistent id
        self.keys_by_hash: dict[int, list[Any]] = {}
        # The next three are keyed by id, and hold the object so that its id can not be reused.
        self.filled: dict[int, Any] = {}  # instances whose attributes have been set
        self.copied_arrays: dict[int, Any] = {}  # arrays already copied into a pandas object
        self.known_contents: dict[int, tuple[Any, Any]] = {}  # (array or table, its contents)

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
        """Read a little-endian unsigned integer of *width* bytes."""
        return int.from_bytes(self.read(width), "little")

    def pop_items(self, count: int | None) -> list[Any]:
        """Pop the last *count* items or, if *count* is None, all items since the last MARK."""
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
        """Record that the attributes of *instance* are being set; reject a second attempt."""
        if id(instance) in self.filled:
            raise Refusal(f"attributes of a {type(instance).__name__}, twice")
        self.filled[id(instance)] = instance

    def remember_contents(self, container: Any, contents: Sequence[Any]) -> None:
        """Record the contents of an array or table, which `inspect_value` can not list itself."""
        if id(contents) in self.known_contents:  # a named part, which was checked before
            contents = self.known_contents[id(contents)][1]
        self.known_contents[id(container)] = container, contents

    def charge(self, size: int) -> None:
        """Charge *size* copied bytes to the budget, so that no data is copied endlessly."""
        self.copy_bytes_left -= size
        if self.copy_bytes_left < 0:
            raise Refusal(f"more than {self.budget.bytes} bytes of copies")

    def charge_items(self, count: int) -> None:
        """Charge *count* copied container items to the budget."""
        self.charge(_BYTES_PER_ITEM * count)

    def check_attribute_names(self, attributes: dict[Any, Any]) -> None:
        """Refuse attribute names that are not plain identifiers."""
        for name in attributes:
            if type(name) is not str or not name.isidentifier():
                raise Refusal(f"{safe_repr(name)} is not the name of an attribute")
            if name.startswith("__") and name.endswith("__"):
                raise Refusal(f"{safe_repr(name)} may not be set")

    def check_keys(self, keys: list[Any]) -> None:
        """Reject dictionary keys and set items that are unsafe or expensive to hash."""
        for key in keys:
            if type(key) is int:
                if abs(key) >= _HASH_MODULUS:
                    self._check_collisions(key)
            elif type(key) not in _CHEAP_KEY_TYPES:
                self.check_key_parts(key)
                self._check_collisions(key)

    def check_key_parts(self, key: Any) -> None:
        """Refuse a key with more parts than `Budget.key`, or with an unknown type in it."""
        count, unvisited = 0, [key]
        while unvisited:
            part = unvisited.pop()
            count += 1
            cls = type(part)
            if cls is tuple or cls is frozenset:
                unvisited.extend(part)
            elif cls in self.rebuilders:
                unvisited.extend(self.rebuilders[cls].key_parts(part))
            elif cls not in VALUE_TYPES or cls.__hash__ is None:
                raise Refusal(f"a {cls.__name__} can not be a key")
            if count + len(unvisited) > self.budget.key:
                raise Refusal(f"a key of more than {self.budget.key} parts")
        self.key_parts_left -= count
        if self.key_parts_left < 0:
            raise Refusal(f"the keys have more than {self.budget.opcodes} parts")

    def _check_collisions(self, key: Any) -> None:
        """Reject too many distinct keys with the same hash, which would slow a dictionary down."""
        keys = self.keys_by_hash.setdefault(hash(key), [])
        if key not in keys:
            keys.append(key)
            if len(keys) > _MAX_KEYS_PER_HASH:
                raise Refusal(f"more than {_MAX_KEYS_PER_HASH} keys with the same hash")
