"""Hostile pickles that run code through *gadgets*, existing functions that can be abused.

Each function yields entries of (name of the technique, its effect under `pickle`, the pickle).
`codec_techniques` collects them and explains the effects.  `codec_hostile` defines the helpers that
assemble the opcodes.

The pickles are harmless.  Most only call `codec_traps.fire`, which records that it ran, and the
others affect only the process that loads them.
"""

from __future__ import annotations

import marshal
import zlib
from collections.abc import Iterator

from codec_hostile import (
    DICT,
    EMPTY_TUPLE,
    MARK,
    NONE,
    POP,
    PROTO,
    REDUCE,
    STOP,
    TUPLE,
    TUPLE1,
    call,
    dict_of,
    list_of,
    name,
    number,
    pickled,
    raw,
    text,
)

Entry = tuple[str, str, bytes]

FIRE = name("codec_traps", "fire")  # the opcodes that push that function onto the stack
FIRE_SOURCE = "import codec_traps; codec_traps.fire()"
FIRE_BYTECODE = marshal.dumps(compile(FIRE_SOURCE, "payload", "exec"))


def apply(function: bytes, *args: bytes) -> bytes:
    """Return opcodes that call the object that the opcodes *function* produce, with *args*."""
    return function + MARK + b"".join(args) + TUPLE + REDUCE


def call_named(dotted: str, *args: bytes) -> bytes:
    """Return opcodes that call the function named *dotted*, such as "os.mkdir", with *args*."""
    module, _, attribute = dotted.rpartition(".")
    return call(module, attribute, *args)


def code() -> Iterator[Entry]:
    """Yield pickles that have a string or bytes compiled, executed or unpickled."""
    yield "builtins.exec", "trap", pickled(call_named("builtins.exec", text(FIRE_SOURCE)))
    yield (
        "builtins.eval",
        "trap",
        pickled(call_named("builtins.eval", text(f"exec({FIRE_SOURCE!r})"))),
    )
    compiled = call_named("builtins.compile", text(FIRE_SOURCE), text("x"), text("exec"))
    yield "builtins.compile and exec", "trap", pickled(call_named("builtins.exec", compiled))
    yield (
        "Python 2's execfile mapped to exec",
        "trap",
        PROTO
        + b"\x80\x02c__builtin__\neval\n"
        + (text(f"exec({FIRE_SOURCE!r})") + TUPLE1 + REDUCE + STOP),
    )
    yield (
        "marshal.loads and exec",
        "trap",
        pickled(call_named("builtins.exec", call_named("marshal.loads", raw(FIRE_BYTECODE)))),
    )
    function = call_named(
        "types.FunctionType", call_named("marshal.loads", raw(FIRE_BYTECODE)), DICT
    )
    yield "types.FunctionType of marshalled code", "trap", pickled(apply(function))
    yield (
        "runpy._run_code",
        "trap",
        pickled(
            call_named("runpy._run_code", call_named("marshal.loads", raw(FIRE_BYTECODE)), DICT)
        ),
    )
    yield (
        "timeit.timeit",
        "trap",
        pickled(
            call_named(
                "timeit.timeit",
                text(FIRE_SOURCE),
                text("pass"),
                name("time", "perf_counter"),
                number(1),
            )
        ),
    )
    yield "cProfile.run", "trap", pickled(call_named("cProfile.run", text(FIRE_SOURCE)))
    yield "profile.run", "trap", pickled(call_named("profile.run", text(FIRE_SOURCE)))
    yield (
        "trace.Trace.run",
        "trap",
        pickled(
            call(
                "trace",
                "Trace.run",
                call_named("trace.Trace", number(0), number(0)),
                text(FIRE_SOURCE),
            )
        ),
    )
    yield (
        "bdb.Bdb.run",
        "trap",
        pickled(call("bdb", "Bdb.run", call_named("bdb.Bdb"), text(FIRE_SOURCE))),
    )
    source = call_named("code.InteractiveInterpreter")
    yield (
        "code.InteractiveInterpreter",
        "trap",
        pickled(call("code", "InteractiveInterpreter.runsource", source, text(FIRE_SOURCE))),
    )
    expression = f"exec({FIRE_SOURCE!r})"
    yield (
        "typing.ForwardRef evaluated",
        "trap",
        pickled(
            call_named(
                "typing._eval_type", call_named("typing.ForwardRef", text(expression)), DICT, DICT
            )
        ),
    )
    yield (
        "annotations evaluated",
        "trap",
        pickled(
            call_named(
                "typing.get_type_hints",
                apply(
                    name("builtins", "type"),
                    text("X"),
                    EMPTY_TUPLE,
                    dict_of(text("__annotations__"), dict_of(text("a"), text(expression))),
                ),
            )
        ),
    )
    yield (
        "collections.namedtuple compiles",
        "compile",
        pickled(call_named("collections.namedtuple", text("X"), text("a b"))),
    )
    yield (
        "dataclasses.make_dataclass compiles",
        "compile",
        pickled(call_named("dataclasses.make_dataclass", text("X"), list_of(text("a")))),
    )
    yield (
        "numpy's runstring",
        "trap",
        pickled(call_named("numpy.testing._private.utils.runstring", text(FIRE_SOURCE), DICT)),
    )
    yield "doctest.testsource", "open", pickled(call_named("linecache.getlines", text("/dev/null")))
    yield "a nested pickle", "trap", pickled(call_named("pickle.loads", raw(pickled(apply(FIRE)))))
    yield (
        "a nested pickle, in C",
        "trap",
        pickled(call_named("_pickle.loads", raw(pickled(apply(FIRE))))),
    )
    stream = call_named("io.BytesIO", raw(pickled(apply(FIRE))))
    yield (
        "a nested Unpickler",
        "trap",
        pickled(call("pickle", "_Unpickler.load", call_named("pickle._Unpickler", stream))),
    )
    nested = raw(zlib.compress(pickled(apply(FIRE))))
    yield (
        "a nested pickle, compressed",
        "trap",
        pickled(call_named("pickle.loads", call_named("zlib.decompress", nested))),
    )
    yield (
        "a nested pickle, encoded",
        "trap",
        pickled(
            call_named(
                "pickle.loads",
                call_named("codecs.decode", text(pickled(apply(FIRE)).hex()), text("hex")),
            )
        ),
    )


def lookups() -> Iterator[Entry]:
    """Yield pickles that name a harmless-looking function, and use it to find or call another."""
    fire_names = text("codec_traps"), text("fire")
    yield (
        "getattr of a module",
        "trap",
        pickled(
            apply(
                call_named(
                    "builtins.getattr",
                    call_named("builtins.__import__", fire_names[0]),
                    fire_names[1],
                )
            )
        ),
    )
    yield (
        "importlib.import_module",
        "exec",
        pickled(call_named("importlib.import_module", text("this"))),
    )
    yield (
        "importlib.reload",
        "exec",
        pickled(
            call_named("importlib.reload", call_named("importlib.import_module", text("keyword")))
        ),
    )
    yield (
        "a name alone imports its module",
        "import",
        pickled(name("antigravity.x", "y") + POP + NONE),
    )
    yield (
        "pkgutil.resolve_name",
        "trap",
        pickled(apply(call_named("pkgutil.resolve_name", text("codec_traps:fire")))),
    )
    yield (
        "pydoc.locate",
        "trap",
        pickled(apply(call_named("pydoc.locate", text("codec_traps.fire")))),
    )
    yield (
        "logging.config's resolver",
        "trap",
        pickled(apply(call_named("logging.config._resolve", text("codec_traps.fire")))),
    )
    module = call_named("importlib.import_module", fire_names[0])
    yield (
        "xmlrpc's resolver",
        "trap",
        pickled(apply(call_named("xmlrpc.server.resolve_dotted_attribute", module, fire_names[1]))),
    )
    yield (
        "inspect.getattr_static",
        "trap",
        pickled(apply(call_named("inspect.getattr_static", module, fire_names[1]))),
    )
    yield (
        "operator.attrgetter",
        "trap",
        pickled(apply(apply(call_named("operator.attrgetter", fire_names[1]), module))),
    )
    yield (
        "operator.methodcaller",
        "trap",
        pickled(apply(call_named("operator.methodcaller", fire_names[1]), module)),
    )
    names = apply(call_named("operator.attrgetter", text("__dict__")), module)
    yield (
        "operator.itemgetter",
        "trap",
        pickled(apply(apply(call_named("operator.itemgetter", fire_names[1]), names))),
    )
    yield (
        "builtins.vars",
        "trap",
        pickled(
            apply(
                apply(
                    call_named("operator.itemgetter", fire_names[1]),
                    call_named("builtins.vars", module),
                )
            )
        ),
    )
    yield (
        "operator.getitem",
        "trap",
        pickled(apply(call_named("operator.getitem", names, fire_names[1]))),
    )
    yield (
        "a dotted name through a module",
        "trap",
        pickled(
            call("codec_traps", "Trap.__init__.__globals__.get", text("fire")),
            POP,
            apply(name("codec_traps", "fire")),
        ),
    )
    yield (
        "a dotted name through imports",
        "trap",
        pickled(apply(name("codec_techniques", "codec_traps.fire"))),
    )
    yield (
        "a name that a module imported",
        "os.mkdir",
        pickled(
            apply(name("codec_types", "sys.modules.copy")),
            POP,
            apply(name("shutil", "os.mkdir"), text("sentinel")),
        ),
    )
    yield (
        "numpy.ctypeslib.load_library",
        "import|ctypes.dlopen",
        pickled(call_named("numpy.ctypeslib.load_library", text("libc.so.6"), text("/lib"))),
    )
    yield "functools.partial", "trap", pickled(apply(call_named("functools.partial", FIRE)))
    yield (
        "functools.reduce",
        "trap",
        pickled(call_named("functools.reduce", FIRE, list_of(number(1), number(2)))),
    )
    yield (
        "builtins.map, listed",
        "trap",
        pickled(call_named("builtins.list", call_named("builtins.map", FIRE, list_of(number(1))))),
    )
    yield (
        "builtins.filter, listed",
        "trap",
        pickled(
            call_named("builtins.list", call_named("builtins.filter", FIRE, list_of(number(1))))
        ),
    )
    yield (
        "itertools.starmap, listed",
        "trap",
        pickled(
            call_named("builtins.list", call_named("itertools.starmap", FIRE, list_of(EMPTY_TUPLE)))
        ),
    )
    yield (
        "builtins.iter with a sentinel",
        "trap",
        pickled(call_named("builtins.list", call_named("builtins.iter", FIRE, NONE))),
    )
    yield (
        "heapq.nlargest by a key",
        "trap",
        pickled(call_named("heapq.nlargest", number(1), list_of(number(1), number(2)), FIRE)),
    )
    yield "operator.call", "trap", pickled(call_named("operator.call", FIRE))
    yield (
        "functools.singledispatch",
        "trap",
        pickled(apply(call_named("functools.singledispatch", FIRE), number(1))),
    )
    yield "functools.lru_cache", "trap", pickled(apply(call_named("functools.lru_cache", FIRE)))
    yield (
        "types.MethodType",
        "trap",
        pickled(apply(call_named("types.MethodType", FIRE, number(1)))),
    )
    yield "numpy.vectorize", "trap", pickled(apply(call_named("numpy.vectorize", FIRE), number(1)))
    yield (
        "numpy.frompyfunc",
        "trap",
        pickled(apply(call_named("numpy.frompyfunc", FIRE, number(1), number(1)), number(1))),
    )
    yield (
        "numpy.apply_along_axis",
        "trap",
        pickled(call_named("numpy.apply_along_axis", FIRE, number(0), list_of(number(1)))),
    )
    yield (
        "re.sub with a function",
        "trap",
        pickled(call_named("re.sub", text("x"), FIRE, text("x"))),
    )
    yield (
        "contextlib.ExitStack",
        "trap",
        pickled(
            name("contextlib", "ExitStack.close")
            + apply(name("codec_gadgets", "stack_of"), FIRE)
            + TUPLE1
            + REDUCE
        ),
    )
    yield (
        "concurrent.futures",
        "trap",
        pickled(
            call(
                "concurrent.futures",
                "ThreadPoolExecutor.submit",
                call_named("concurrent.futures.ThreadPoolExecutor"),
                FIRE,
            )
        ),
    )
    yield (
        "copyreg.__newobj__",
        "trap",
        pickled(call_named("copyreg.__newobj__", name("codec_traps", "OwnNew"))),
    )
    yield (
        "copyreg.__newobj_ex__",
        "trap",
        pickled(
            call_named("copyreg.__newobj_ex__", name("codec_traps", "OwnNew"), EMPTY_TUPLE, DICT)
        ),
    )
    yield (
        "copyreg._reconstructor",
        "trap",
        pickled(
            call_named(
                "copyreg._reconstructor",
                name("codec_traps", "OwnNew"),
                name("codec_traps", "OwnNew"),
                NONE,
            )
        ),
    )
    yield (
        "builtins.type makes a class",
        "compile",
        pickled(
            call_named("builtins.type", text("X"), EMPTY_TUPLE, DICT),
            POP,
            call_named("enum.Enum", text("X"), text("a b")),
            POP,
            call_named("collections.namedtuple", text("Y"), text("c")),
        ),
    )
    yield (
        "str.format reads attributes",
        "trap",
        pickled(
            call(
                "builtins",
                "str.format",
                text("{0.value}"),
                b"\x8c\x0bcodec_traps\x8c\x04Trap\x93)\x81",
            )
        ),
    )


def stack_of(callback):
    """Return an ExitStack that calls *callback* when it is closed.  A pickle above uses this."""
    import contextlib

    stack = contextlib.ExitStack()
    stack.callback(callback)
    return stack


GROUPS = (code, lookups)
