"""Decides whether instances of a class can be rebuilt without running the class's code.

The pickle loader uses these checks, because it must not let untrusted data run any code.  They read
only ``__mro__`` and ``__dict__``, and never call a method, property or descriptor of the class.
`enum`, `dataclasses` and `typing` are looked up in `sys.modules` rather than imported: a class that
uses them has already imported them.
"""

from __future__ import annotations

import sys
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType, WrapperDescriptorType

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from typing import Any

SCALARS = (str, int, float, bytes, complex)

PLAIN_TYPES = frozenset([*SCALARS, bool, type(None)])
"""Immutable types whose values contain no other objects."""

_SAFE_HASHES: set[Any] = {object.__hash__, tuple.__hash__} | {base.__hash__ for base in SCALARS}
_SAFE_EQUALS: set[Any] = {object.__eq__, tuple.__eq__} | {base.__eq__ for base in SCALARS}

_RESULT_PACKAGES = (
    "numpy.lib",
    "numpy.linalg",
    "scipy._lib._util",
    "scipy.integrate",
    "scipy.optimize",
    "scipy.sparse",
    "scipy.stats",
    "statistics",
)
"""Packages that define *result classes*, the plain record types that their functions return."""

RESULT_SUFFIXES = ("Result", "Results", "Solution", "DenseOutput", "InvHessProduct")
"""Name suffixes that identify result classes other than named tuples."""

SPARSE_CLASS_NAMES = ("csr_matrix", "csc_matrix", "csr_array", "csc_array")

ARRAY_NAMESPACE = "_xp"
"""The attribute in which some objects of scipy 1.18 store their *array namespace*.

That is the module, such as numpy, whose array functions the object calls.  A module cannot be
pickled, so the codec writes None instead, and sets the attribute again on loading.
"""


def imported_attribute(module: str, name: str) -> Any:
    """Return the (possibly dotted) attribute *name* of an already imported *module*, or None."""
    value: Any = sys.modules.get(module)
    for part in name.split("."):
        value = getattr(value, part, None)
    return value


def is_local_function(value: Any) -> bool:
    """Whether *value* is a function that can't be imported by name, such as a lambda."""
    is_function = type(value) is FunctionType
    return is_function and imported_attribute(value.__module__, value.__qualname__) is not value


def class_attribute(cls: type, name: str) -> Any:
    """Look up *name* along the MRO of *cls* without invoking descriptors; None if it is absent."""
    for base in cls.__mro__:
        if name in base.__dict__:
            return base.__dict__[name]
    return None


def full_name(cls: type) -> str:
    """Return the public name of *cls*: `pathlib.Path` rather than `pathlib._local.Path`."""
    module = cls.__module__.partition("._")[0]
    if getattr(sys.modules.get(module), "__dict__", {}).get(cls.__qualname__) is not cls:
        module = cls.__module__
    return f"{module}.{cls.__qualname__}"


def why_not_rebuildable(cls: type, trusted: bool = False) -> str | None:
    """Return why instances of *cls* cannot be rebuilt, or None.

    A *trusted* class may have ``__setstate__`` and ``__del__``.  The user declares that trust by
    listing the class in a tuple named ``trusted_setstate`` in its module.
    """
    if issubclass(cls, BaseException):
        return f"{full_name(cls)} is an exception: send str(error) instead"
    metaclass: Any = type(cls)
    if metaclass.__hash__ is not type.__hash__ or metaclass.__eq__ is not type.__eq__:
        return f"{full_name(cls)} has a metaclass with its own __hash__ or __eq__"
    # A WrapperDescriptorType is a method of a built-in type, and a GetSetDescriptorType is the
    # ordinary __dict__.  `__dictoffset__` is 0 if instances have no __dict__.
    if type(class_attribute(cls, "__getattribute__")) is not WrapperDescriptorType:
        return f"{full_name(cls)} has its own __getattribute__"
    if cls.__dictoffset__ and type(class_attribute(cls, "__dict__")) is not GetSetDescriptorType:
        return f"{full_name(cls)} has its own __dict__"
    if is_enum(cls):
        return None
    if not _has_built_in_new(cls):
        return f"{full_name(cls)} has its own __new__, which would have to run"
    if trusted:
        return None
    if class_attribute(cls, "__del__") is not None:
        return f"{full_name(cls)} has a __del__, which would run"
    has_setstate = class_attribute(cls, "__setstate__") is not None
    if has_setstate and not has_dataclass_state(cls) and not _has_operator_state(cls):
        return f"{full_name(cls)} has its own __setstate__, which would run"
    return None


def is_enum(cls: type) -> bool:
    enum = imported_attribute("enum", "Enum")
    return enum is not None and issubclass(cls, enum)


def _has_built_in_new(cls: type) -> bool:
    """Return whether an instance of *cls* can be created without running a custom ``__new__``."""
    owners = (base for base in cls.__mro__ if "__new__" in base.__dict__)
    # These classes define a __new__ (Generic only in Python 3.8) that merely performs checks.
    ignored = (
        imported_attribute("typing", "Generic"),
        imported_attribute("scipy.sparse.linalg", "LinearOperator"),
    )
    owner = next(base for base in owners if not any(base is other for other in ignored))
    if owner in (object, tuple, list, dict, *SCALARS):
        return True
    # A named tuple class defines both __new__ and _make.
    return issubclass(owner, tuple) and ("_make" in owner.__dict__ or is_scipy_bunch(owner))


def is_scipy_bunch(cls: type) -> bool:
    """Return whether *cls* is a "tuple bunch" of scipy: a named tuple with extra attributes."""
    return issubclass(cls, tuple) and class_attribute(cls, "_extra_fields") is not None


def has_scipy_state(cls: type) -> bool:
    """Return whether scipy defines the attributes of *cls*, which may include `ARRAY_NAMESPACE`."""
    return str(cls.__module__).startswith("scipy.") or _has_operator_state(cls)


def _has_operator_state(cls: type) -> bool:
    """Return whether *cls* uses the ``__setstate__`` of scipy's ``LinearOperator``.

    That method sets the attribute `ARRAY_NAMESPACE`.
    """
    operator_setstate = imported_attribute("scipy.sparse.linalg", "LinearOperator.__setstate__")
    return (
        operator_setstate is not None and class_attribute(cls, "__setstate__") is operator_setstate
    )


def slots_of(cls: type) -> dict[str, Any]:
    """Return the descriptors for the ``__slots__`` of *cls* and its bases, unless overridden."""
    slots = {}
    seen_names = set()  # the first definition along the MRO wins
    for base in cls.__mro__:
        for name, value in base.__dict__.items():
            is_slot = type(value) is MemberDescriptorType and "__slots__" in base.__dict__
            if is_slot and name not in seen_names:
                slots[name] = value
            seen_names.add(name)
    return slots


def has_builtin_hash(cls: Any) -> bool:
    """Return whether *cls* inherits both ``__hash__`` and ``__eq__`` from built-in types."""
    return cls.__hash__ in _SAFE_HASHES and cls.__eq__ in _SAFE_EQUALS


def has_dataclass_state(cls: type) -> bool:
    """Return whether *cls* uses the ``__setstate__`` that `dataclasses` provides.

    That method takes a list with the values of the fields.
    """
    setstate = class_attribute(cls, "__setstate__")
    return setstate is not None and setstate is imported_attribute(
        "dataclasses", "_dataclass_setstate"
    )


def dataclass_fields(cls: type) -> dict[str, Any]:
    return {field.name: field for field in imported_attribute("dataclasses", "fields")(cls)}


def fields_with_safe_default(cls: type, slots: dict[str, Any]) -> dict[str, Any]:
    """Return the dataclass fields whose default is used when a pickle lacks them.

    A pickle lacks a field if it was written before the field was added to the class.  Only safe
    defaults qualify:

    * a factory must be a built-in container, because any other factory is user code;
    * a default other than a scalar or None is safe only if the field is in ``__slots__``, because
      otherwise the default may be a property or another descriptor.
    """
    if class_attribute(cls, "__dataclass_fields__") is None:
        return {}
    no_default = sys.modules["dataclasses"].MISSING
    safe_fields = {}
    for name, field in dataclass_fields(cls).items():
        has_safe_factory = any(field.default_factory is safe for safe in (list, dict, set))
        has_scalar_default = type(field.default) in (*SCALARS, bool, type(None))
        has_slot_default = name in slots and field.default is not no_default
        if has_safe_factory or has_scalar_default or has_slot_default:
            safe_fields[name] = field
    return safe_fields


def hashed_fields(cls: type) -> frozenset[str] | None:
    """Return the fields that the generated ``__hash__`` and ``__eq__`` of a dataclass read.

    Return None if hashing or comparing an instance of *cls* may run the user's code.
    """
    hash_owner = next(base for base in cls.__mro__ if "__hash__" in base.__dict__)
    if hash_owner is not cls or "__dataclass_params__" not in cls.__dict__:
        return None
    for method in (class_attribute(cls, "__hash__"), class_attribute(cls, "__eq__")):
        if type(method) is not FunctionType or method.__code__.co_filename != "<string>":
            return None  # `dataclasses` compiles its own methods from a string
    fields = dataclass_fields(cls)
    for name in fields:
        attribute_type = type(class_attribute(cls, name))
        if hasattr(attribute_type, "__set__") and attribute_type is not MemberDescriptorType:
            return None  # a property or another descriptor would run
    return frozenset(name for name, field in fields.items() if field.compare or field.hash)


def is_result_class(cls: Any) -> bool:
    """Return whether *cls* is a plain record type returned by numpy, scipy or `statistics`.

    Other classes of these libraries are not rebuilt, because their compiled code does not check its
    data, so a forged object could crash it.
    """
    if result_package(cls.__module__) is None:
        return False
    is_named_tuple = issubclass(cls, tuple) and class_attribute(cls, "_fields") is not None
    return is_named_tuple or cls.__name__.endswith((*RESULT_SUFFIXES, *SPARSE_CLASS_NAMES))


def result_package(module: str) -> str | None:
    """Return the entry of `_RESULT_PACKAGES` that contains *module*, or None."""
    for package in _RESULT_PACKAGES:
        if f"{module}.".startswith(f"{package}."):
            return package
    return None
