"""Rebuilds instances of the user's classes from a pickle without running any of their code.

A *shape* is the loader's recipe for one class (it has nothing to do with the shape of an array).
It is derived from the class alone, never from the data, and has four main operations:

    new         create the instance with the ``__new__`` of its built-in base
    fill        set its attributes in ``__dict__`` and the declared slots, once
    key_parts   return the values that its hash depends on, if it may be a dictionary key
    children    return the values that it contains, for the loader's final check

The class's own ``__init__``, ``__new__``, ``__setstate__``, ``__del__``, properties and descriptors
never run.  A class that needs them gets the shape `Refused`, which holds the reason.  The author
can allow ``__setstate__`` and ``__del__`` with `trusted_setstate` (see `docs/data.md`).
"""

from __future__ import annotations

import sys

from pyboinc.codec.class_checks import (
    METHOD,
    SCALARS,
    class_attribute,
    dataclass_fields,
    defaults_of_newer_fields,
    full_name,
    has_builtin_hash,
    has_dataclass_state,
    has_extra_fields,
    hashed_fields,
    imported_attribute,
    safe_repr,
    slots_of,
)
from pyboinc.codec.load_context import LoadContext, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any, Iterable, Sequence

_MAX_FREE_ATTRIBUTES = 16
"""Of a plain object; any other state is charged, as a pickle could copy it into many objects."""


class Rebuilder:
    """The base class of shapes: how to build and inspect instances of one class."""

    def __init__(self, cls: type, trusted: bool) -> None:
        self.cls = cls
        self.name = full_name(cls)
        setstate = class_attribute(cls, "__setstate__")
        self.runs_setstate = trusted and setstate is not None  # the only user code that may run
        self.slots = slots_of(cls)
        self.defaults = defaults_of_newer_fields(cls, self.slots)
        self.is_safe_key = has_builtin_hash(cls)

    def new(self, args: tuple[Any, ...]) -> Any:
        """Return an instance without attributes, from the arguments of the opcode NEWOBJ."""
        raise Refusal(f"{self.name} can not be made this way")

    def call(self, args: tuple[Any, ...], context: LoadContext) -> Any:
        """Return the value for a pickled call of the class (REDUCE); most shapes reject it."""
        raise Refusal(f"{self.name} would have to be called to be rebuilt")

    def fill(self, instance: Any, state: Any, context: LoadContext) -> None:
        """Set the attributes of *instance* from *state*; allowed once per instance."""
        context.mark_filled(instance)
        if self.runs_setstate:  # the loader has checked the state
            instance.__setstate__(state)
            return
        attributes, slots = self._split_state(state)
        if attributes is not None:
            self._fill_dict(instance, attributes, context)
        if slots is not None:
            self._fill_slots(instance, slots)
        if self.defaults:
            self._add_defaults(instance, context)

    def _split_state(self, state: Any) -> tuple[Any, Any]:
        """Split *state* into attributes for ``__dict__`` and slots; each may be None."""
        if type(state) is tuple and len(state) == 2:
            return state
        if type(state) is list:  # a dataclass with slots writes the values of its fields
            fields = dataclass_fields(self.cls) if has_dataclass_state(self.cls) else None
            if fields is None or len(fields) != len(state):
                raise Refusal(f"{self.name} has another number of fields")
            attributes = dict(zip(fields, state))
            slots = {name: attributes.pop(name) for name in fields if name in self.slots}
            return attributes or None, slots
        return state, None

    def _fill_dict(self, instance: Any, attributes: Any, context: LoadContext) -> None:
        if type(attributes) is not dict or not self.cls.__dictoffset__:
            raise Refusal(f"{self.name} does not take these attributes")
        has_only_dict = type(self) is InstanceRebuilder and not self.slots
        if not has_only_dict or len(attributes) > _MAX_FREE_ATTRIBUTES:
            context.charge_items(len(attributes))
        context.check_attribute_names(attributes)
        if not self.slots.keys().isdisjoint(attributes):  # one would hide the other
            raise Refusal(f"{self.name} has a slot and an attribute of one name")
        instance.__dict__.update(attributes)

    def _fill_slots(self, instance: Any, slots: Any) -> None:
        if type(slots) is not dict:
            raise Refusal(f"the slots of {self.name} are not a dictionary")
        for name, value in slots.items():
            if type(name) is not str or name not in self.slots:
                raise Refusal(f"{self.name} has no slot {safe_repr(name)}")
            self.slots[name].__set__(instance, value)

    def _add_defaults(self, instance: Any, context: LoadContext) -> None:
        """Set defaults for fields that were added to the class after *instance* was pickled."""
        values = self.attributes(instance)
        for name, field in self.defaults.items():
            if name not in values:
                context.charge_items(1)
                has_factory = callable(field.default_factory)
                value = field.default_factory() if has_factory else field.default
                if name in self.slots:
                    self.slots[name].__set__(instance, value)
                else:
                    instance.__dict__[name] = value

    def extend(self, instance: Any, items: Iterable[Any]) -> None:
        """Append *items* to *instance*; only list subclasses allow it."""
        raise Refusal(f"items for a {type(instance).__name__}")

    def update(self, instance: Any, pairs: Iterable[tuple[Any, Any]]) -> None:
        """Add key-value *pairs* to *instance*; only dict subclasses allow it."""
        raise Refusal(f"keys and values for a {type(instance).__name__}")

    def key_parts(self, instance: Any) -> Sequence[Any]:
        """Return the values that the hash depends on; `Refusal` if the hash is user-defined."""
        if not self.is_safe_key:
            raise Refusal(f"{self.name} has its own __hash__ or __eq__: it can not be a key")
        return ()

    def attributes(self, instance: Any) -> dict[str, Any]:
        """Return the attributes of *instance* from ``__dict__`` and its slots, by name."""
        values: dict[str, Any] = {}
        for name, slot in self.slots.items():
            try:
                values[name] = slot.__get__(instance)
            except AttributeError:  # a slot that was never set
                pass
        if self.cls.__dictoffset__:
            values.update(instance.__dict__)
        return values

    def builtin_value(self, instance: Any) -> Any:
        """Return *instance* as a value of its built-in base, such as tuple; None if it has none."""
        return None

    def children(self, instance: Any) -> Sequence[Any]:
        """Return the values that *instance* holds."""
        return list(self.attributes(instance).values())


class RefusingRebuilder(Rebuilder):
    """A known class that can not be rebuilt; any attempt raises `Refusal` with the reason."""

    def __init__(self, cls: type, reason: str) -> None:
        super().__init__(cls, False)
        self.reason = reason

    def new(self, args: tuple[Any, ...]) -> Any:
        raise Refusal(self.reason)

    def call(self, args: tuple[Any, ...], context: LoadContext) -> Any:
        raise Refusal(self.reason)


class InstanceRebuilder(Rebuilder):
    """A pure Python class: a plain class, a dataclass, a class with slots, or a mixture."""

    def __init__(self, cls: type, trusted: bool) -> None:
        super().__init__(cls, trusted)
        has_own_hash = not self.is_safe_key and cls.__hash__ is not None
        self.hashed_names = hashed_fields(cls) if has_own_hash else None

    def new(self, args: tuple[Any, ...]) -> Any:
        if args:
            raise Refusal(f"{self.name} takes no arguments here")
        return object.__new__(self.cls)

    def key_parts(self, instance: Any) -> Sequence[Any]:
        """Return the compared fields of a dataclass; nothing if it is hashed by identity."""
        if self.hashed_names is None:
            return super().key_parts(instance)
        values = self.attributes(instance)
        if not self.hashed_names <= values.keys():
            raise Refusal(f"{self.name} is a key before its fields are known")
        return [values[name] for name in self.hashed_names]


class TupleRebuilder(Rebuilder):
    """A named tuple, or another subclass of tuple."""

    def new(self, args: tuple[Any, ...]) -> Any:
        fields = class_attribute(self.cls, "_fields")
        if type(fields) is tuple:
            if len(args) != len(fields):
                raise Refusal(f"{self.name} has {len(fields)} fields, not {len(args)}")
            instance: Any = tuple.__new__(self.cls, args)
            if has_extra_fields(self.cls):  # an older scipy may have pickled fewer fields
                instance.__dict__.update(dict.fromkeys(class_attribute(self.cls, "_extra_fields")))
            return instance
        if len(args) > 1 or (args and type(args[0]) is not tuple):
            raise Refusal(f"{self.name} is made of one tuple")
        return tuple.__new__(self.cls, *args)

    def key_parts(self, instance: Any) -> Sequence[Any]:
        """Return the items of the tuple, which determine its hash."""
        super().key_parts(instance)  # raises if the hash is user-defined
        return self.builtin_value(instance)

    def builtin_value(self, instance: Any) -> tuple[Any, ...]:
        return tuple(tuple.__iter__(instance))

    def children(self, instance: Any) -> Sequence[Any]:
        return [*self.builtin_value(instance), *super().children(instance)]


class ScalarRebuilder(Rebuilder):
    """A subclass of a number or string type, such as ``class Metres(float)``."""

    def __init__(self, cls: type, trusted: bool, base: Any) -> None:
        super().__init__(cls, trusted)
        self.base = base

    def new(self, args: tuple[Any, ...]) -> Any:
        """Create the instance from arguments of exactly the base type (floats for complex)."""
        expected = float if self.base is complex else self.base
        if len(args) > 2 or any(type(arg) is not expected for arg in args):
            raise Refusal(f"{self.name} is made of one {self.base.__name__}")
        return self.base.__new__(self.cls, *args)

    def builtin_value(self, instance: Any) -> Any:
        """Return the plain number or string, using only methods of the base type."""
        if self.base is str:
            return str.__str__(instance)[:]
        if self.base is bytes:
            return bytes.__getitem__(instance, slice(None))
        if self.base is complex:
            return complex.__add__(instance, 0)
        if self.base is int:
            return int.__int__(instance)
        return float.__float__(instance)


class Container(Rebuilder):
    """A subclass of list or dict.  Later opcodes add its items, using the base type's methods."""

    def __init__(self, cls: type, trusted: bool, base: Any) -> None:
        super().__init__(cls, trusted)
        self.base = base

    def new(self, args: tuple[Any, ...]) -> Any:
        if args:
            raise Refusal(f"{self.name} takes no arguments here")
        return self.base.__new__(self.cls)

    def extend(self, instance: Any, items: Iterable[Any]) -> None:
        if self.base is not list:
            super().extend(instance, items)
        list.extend(instance, items)

    def update(self, instance: Any, pairs: Iterable[tuple[Any, Any]]) -> None:
        if self.base is not dict:
            super().update(instance, pairs)
        for key, value in pairs:
            dict.__setitem__(instance, key, value)

    def builtin_value(self, instance: Any) -> Any:
        return list(list.__iter__(instance)) if self.base is list else dict(dict.items(instance))

    def children(self, instance: Any) -> Sequence[Any]:
        if self.base is list:
            items = list(list.__iter__(instance))
        else:
            items = [*dict.keys(instance), *dict.values(instance)]
        return [*items, *super().children(instance)]


class EnumRebuilder(Rebuilder):
    """An enum class.  Members are looked up by value or name; only flag combinations are new."""

    MEMBER_VALUE_TYPES = (*SCALARS, bool, tuple, type(None))
    """The types of values by which a member can be found."""

    # The enum module caches every flag combination forever, so their number is limited.
    MAX_NEW_FLAGS_IN_PICKLE = 1_000
    MAX_NEW_FLAGS_IN_PROGRAM = 65_536  # of one enumeration

    def __init__(self, cls: type, trusted: bool) -> None:
        super().__init__(cls, trusted)
        self.by_name: dict[str, Any] = dict(cls.__members__)  # type: ignore[attr-defined]  # an Enum
        self.by_value: dict[tuple[type, Any], Any] = {}  # the type tells 1 from 1.0 and True
        self.new_flags = 0
        for member in self.by_name.values():
            value = member._value_
            try:
                if type(value) in self.MEMBER_VALUE_TYPES:
                    self.by_value[type(value), value] = member
            except TypeError:  # a tuple with something unhashable in it
                pass
        has_enum_hash = cls.__hash__ is imported_attribute("enum", "Enum").__hash__
        has_default_eq = class_attribute(cls, "__eq__") is object.__eq__
        self.is_safe_key = has_builtin_hash(cls) or (has_enum_hash and has_default_eq)

    def call(self, args: tuple[Any, ...], context: LoadContext) -> Any:
        if len(args) != 1:
            raise Refusal(f"{self.name} is looked up by one value")
        (value,) = args
        if type(value) not in self.MEMBER_VALUE_TYPES:
            type_name = type(value).__name__
            raise Refusal(f"a member of {self.name} whose value is a {type_name} cannot be sent")
        context.check_key_parts(value)  # before anything hashes it
        member = self.by_value.get((type(value), value))
        return self._combine_flags(value, context) if member is None else member

    def _combine_flags(self, value: Any, context: LoadContext) -> Any:
        """Return the flag combination *value*, provided that creating it runs no user code."""
        known = self.cls._value2member_map_  # type: ignore[attr-defined]  # an Enum class
        if type(value) is int and value in known:
            return known[value]
        if not self._is_plain_flag() or type(value) is not int or value.bit_length() > 64:
            raise Refusal(f"{self.name} has no member with the value {safe_repr(value)}")
        self.new_flags += 1
        context.new_flags += 1
        if (
            context.new_flags > self.MAX_NEW_FLAGS_IN_PICKLE
            or self.new_flags > self.MAX_NEW_FLAGS_IN_PROGRAM
        ):
            raise Refusal(f"too many combinations of {self.name}")
        try:
            member: Any = self.cls(value)
        except ValueError:
            member = None
        # Early 3.11 releases silently drop unknown flags from a combination.  Before 3.11, ~FLAG is
        # pickled as a negative value that differs from the member's value.
        has_all_flags = value < 0 or getattr(member, "_value_", None) == value
        if type(member) is not self.cls or not has_all_flags:
            raise Refusal(f"{self.name} has no member with the value {safe_repr(value)}")
        self.by_value[int, value] = member
        return member

    def _is_plain_flag(self) -> bool:
        """Return whether the class is an ``enum.Flag`` that makes members without user code."""
        missing = getattr(class_attribute(self.cls, "_missing_"), "__func__", None)
        new_member = class_attribute(self.cls, "_new_member_")  # since Python 3.11
        new_member = new_member or class_attribute(self.cls, "__new_member__")
        allocate = getattr(new_member, "__func__", new_member) or object.__new__
        return (
            issubclass(self.cls, imported_attribute("enum", "Flag"))
            and type(self.cls).__module__ == "enum"
            and getattr(missing, "__module__", None) == "enum"
            and allocate in (object.__new__, int.__new__)
        )

    def fill(self, instance: Any, state: Any, context: LoadContext) -> None:
        """Refuse: members are shared by the whole program."""
        raise Refusal(f"a member of {self.name} can not be changed")

    def children(self, instance: Any) -> Sequence[Any]:
        """Return nothing: a member's contents come from the program, not from the pickle."""
        return ()


class FunctionRebuilder(Rebuilder):
    """The registered functions of one type.  They are existing objects and are never rebuilt."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls, False)
        self.names: dict[int, tuple[str, str]] = {}  # by id; the registry keeps them alive

    def fill(self, instance: Any, state: Any, context: LoadContext) -> None:
        """Refuse: functions are shared by the whole program."""
        raise Refusal("a function can not be changed")

    def key_parts(self, instance: Any) -> Sequence[Any]:
        """Return nothing, because the hash of a function does not depend on the pickle."""
        return ()

    def children(self, instance: Any) -> Sequence[Any]:
        """Return nothing for a registered function; for a method, its function and its object."""
        if id(instance) in self.names:
            return ()
        if type(instance) is METHOD:
            return METHOD_REBUILDER.children(instance)
        raise Refusal("a function that this job does not name")


class MethodRebuilder(Rebuilder):
    """A bound method: the function is pickled by name, the object by value."""

    def attributes(self, instance: Any) -> dict[str, Any]:
        """Return the function of a method, and the object that it is bound to."""
        return {"__func__": instance.__func__, "__self__": instance.__self__}


METHOD_REBUILDER = MethodRebuilder(METHOD, False)


class PartialRebuilder(Rebuilder):
    """A `functools.partial`, rebuilt without calling the function that it wraps."""

    def call(self, args: tuple[Any, ...], context: LoadContext) -> Any:
        """Return a partial of the function in *args*; `fill` gives it its arguments."""
        if len(args) != 1 or not callable(args[0]):
            raise Refusal(f"{self.name} of something that is not a function")
        return self.cls(args[0])

    def fill(self, instance: Any, state: Any, context: LoadContext) -> None:
        """Set the function, arguments, keyword arguments and attributes of *instance*, once."""
        context.mark_filled(instance)
        if type(state) is not tuple or len(state) != 4 or type(state[1]) is not tuple:
            raise Refusal(f"the state of a {self.name} is not what Python writes")
        function, args, keyword_args, attributes = state
        keyword_args = {} if keyword_args is None else keyword_args
        attributes = {} if attributes is None else attributes
        if type(keyword_args) is not dict or type(attributes) is not dict or not callable(function):
            raise Refusal(f"the state of a {self.name} is not what Python writes")
        if any(type(name) is not str for name in keyword_args):
            raise Refusal(f"a {self.name} with an argument whose name is not text")
        context.charge_items(len(keyword_args) + len(attributes))
        context.check_attribute_names(attributes)
        instance.__setstate__((function, args, dict(keyword_args), dict(attributes) or None))

    def attributes(self, instance: Any) -> dict[str, Any]:
        """Return the function, arguments and attributes of *instance*."""
        # Accessing instance.__dict__ would create that dictionary.
        function, args, keyword_args, attributes = instance.__reduce__()[2]
        return {**(attributes or {}), "func": function, "args": args, "keywords": keyword_args}


class GetterRebuilder(Rebuilder):
    """An `operator.itemgetter`, `attrgetter` or `methodcaller`."""

    def call(self, args: tuple[Any, ...], context: LoadContext) -> Any:
        """Create the getter from *args*, without calling it."""
        return self.cls(*args)

    def fill(self, instance: Any, state: Any, context: LoadContext) -> None:
        """Refuse: it has no attributes."""
        raise Refusal(f"attributes for a {self.name}")

    def attributes(self, instance: Any) -> dict[str, Any]:
        return {"args": instance.__reduce__()[1]}


class SparseMatrix(InstanceRebuilder):
    """A scipy sparse matrix in CSR or CSC format.

    All indices are validated here, because scipy's compiled code does not check them and would read
    and write out of bounds.
    """

    NAMES = "csr_matrix", "csc_matrix", "csr_array", "csc_array"
    # scipy recomputes the other attributes on demand.
    STATE_NAMES = "_shape", "data", "indices", "indptr"

    def _fill_dict(self, instance: Any, attributes: Any, context: LoadContext) -> None:
        state: Any = attributes if type(attributes) is dict else {}
        shape, *arrays = map(state.get, self.STATE_NAMES)
        if any(type(array) is not sys.modules["numpy"].ndarray for array in arrays):
            raise Refusal("a sparse matrix without its arrays")
        if type(shape) is not tuple or list(map(type, shape)) != [int, int]:
            raise Refusal("a sparse matrix with other than two dimensions")
        data, indices, indptr = arrays
        if not self._arrays_fit(shape, data, indices, indptr):
            raise Refusal("a sparse matrix whose arrays do not fit together")
        context.charge(indices.nbytes + indptr.nbytes)
        # Copy the indices: other references to these arrays could change them after validation.
        values = dict(zip(self.STATE_NAMES, (shape, data, indices.copy(), indptr.copy())))
        values["maxprint"] = 50  # scipy's default, which str() needs
        super()._fill_dict(instance, values, context)

    def _arrays_fit(self, shape: Any, data: Any, indices: Any, indptr: Any) -> bool:
        """Return whether the arrays describe a matrix of this *shape*.

        A *line* is a row in CSR and a column in CSC.  *indptr* says where each line starts in
        *data*, and *indices* gives the position of each number within its line.
        """
        if data.dtype.kind not in "biufc":
            return False
        if indices.dtype != indptr.dtype or indptr.dtype not in ("int32", "int64"):
            return False
        if min(shape) < 0 or max(shape) > sys.modules["numpy"].iinfo(indptr.dtype).max:
            return False
        is_by_rows = self.cls.__name__.startswith("csr")
        line_count, line_length = shape if is_by_rows else reversed(shape)
        if indptr.shape != (line_count + 1,) or indptr[0] != 0 or (indptr[1:] < indptr[:-1]).any():
            return False
        if data.shape != (indptr[-1],) or indices.shape != data.shape:
            return False
        return not indices.size or bool(indices.min() >= 0 and indices.max() < line_length)

    def attributes(self, instance: Any) -> dict[str, Any]:
        """Return the shape and the arrays of a matrix."""
        values = super().attributes(instance)
        return {name: values[name] for name in self.STATE_NAMES if name in values}
