"""Hostile pickles with side effects on files, processes, the network or the interpreter.

The effects are harmless: files are created in the current directory, and the program that is
started is ``true``.  Each function yields entries of (name of the technique, its effect under
`pickle`, the pickle).  `codec_techniques` collects them and explains the effects.  `codec_hostile`
defines the helpers that assemble the opcodes.
"""

from __future__ import annotations

from collections.abc import Iterator

from codec_gadgets import FIRE, Entry, call_named
from codec_hostile import (
    APPEND,
    BUILD,
    DICT,
    EMPTY_TUPLE,
    NONE,
    POP,
    REDUCE,
    SETITEM,
    TUPLE1,
    TUPLE2,
    call,
    dict_of,
    list_of,
    name,
    number,
    pickled,
    raw,
    text,
)

PATH_AND_MODE = text("sentinel") + text("w")
PATH = text("sentinel")


def files() -> Iterator[Entry]:
    """Yield pickles that create, read or remove files."""
    yield "builtins.open", "file", pickled(call_named("builtins.open", PATH_AND_MODE))
    yield "io.open", "file", pickled(call_named("io.open", PATH_AND_MODE))
    yield "io.FileIO", "file", pickled(call_named("io.FileIO", PATH_AND_MODE))
    yield "codecs.open", "file", pickled(call_named("codecs.open", PATH_AND_MODE))
    yield "os.mkdir", "file", pickled(call_named("os.mkdir", PATH))
    yield "posix.mkdir", "file", pickled(call_named("posix.mkdir", PATH))
    yield "os.makedirs", "file", pickled(call_named("os.makedirs", text("a/b")))
    yield "os.symlink", "file", pickled(call_named("os.symlink", text("target"), PATH))
    yield "os.mkfifo", "file", pickled(call_named("os.mkfifo", PATH))
    yield (
        "pathlib.Path.touch",
        "file",
        pickled(call("pathlib", "Path.touch", call_named("pathlib.Path", PATH))),
    )
    yield (
        "pathlib.Path.write_text",
        "file",
        pickled(call("pathlib", "Path.write_text", call_named("pathlib.Path", PATH), text("x"))),
    )
    yield "tempfile.mkdtemp", "file", pickled(call_named("tempfile.mkdtemp", NONE, NONE, text(".")))
    yield "tempfile.mkstemp", "file", pickled(call_named("tempfile.mkstemp", NONE, NONE, text(".")))
    yield "shutil.copyfile", "file", pickled(call_named("shutil.copyfile", text("/dev/null"), PATH))
    yield (
        "shutil.rmtree",
        "shutil.rmtree",
        pickled(call_named("shutil.rmtree", text("nothing"), b"\x88")),
    )
    yield (
        "shutil.make_archive",
        "file",
        pickled(
            call_named(
                "shutil.make_archive", PATH, text("tar"), text("/proc/self/task"), text("nothing")
            )
        ),
    )
    yield "os.listdir", "os.listdir", pickled(call_named("os.listdir", text(".")))
    yield "os.remove", "os.remove", pickled(call_named("os.remove", text("nothing")))
    yield "os.chmod", "os.chmod", pickled(call_named("os.chmod", text("."), number(0o755)))
    yield (
        "linecache.getlines",
        "open",
        pickled(call_named("linecache.getlines", text("/etc/hostname"))),
    )
    yield (
        "fileinput.input",
        "open",
        pickled(call_named("builtins.list", call_named("fileinput.input", text("/etc/hostname")))),
    )
    yield "zipfile.ZipFile", "file", pickled(call_named("zipfile.ZipFile", PATH_AND_MODE))
    yield "tarfile.open", "file", pickled(call_named("tarfile.open", PATH_AND_MODE))
    yield "gzip.open", "file", pickled(call_named("gzip.open", PATH_AND_MODE))
    yield "bz2.open", "file", pickled(call_named("bz2.open", PATH_AND_MODE))
    yield "lzma.open", "file", pickled(call_named("lzma.open", PATH_AND_MODE))
    yield "wave.open", "file", pickled(call_named("wave.open", PATH_AND_MODE))
    yield "logging.FileHandler", "file", pickled(call_named("logging.FileHandler", PATH))
    yield "sqlite3.connect", "file", pickled(call_named("sqlite3.connect", PATH))
    yield "dbm.dumb.open", "file", pickled(call_named("dbm.dumb.open", PATH, text("n")))
    yield "shelve.open", "file", pickled(call_named("shelve.open", PATH))
    yield (
        "numpy.memmap",
        "file",
        pickled(call_named("numpy.memmap", PATH, text("u1"), text("w+"), number(0), number(8))),
    )
    yield "numpy.load", "open", pickled(call_named("numpy.load", text("/dev/null")))
    yield "numpy.fromfile", "open", pickled(call_named("numpy.fromfile", text("/dev/null")))
    yield "numpy.savetxt", "file", pickled(call_named("numpy.savetxt", PATH, list_of(number(1))))
    yield "site.addsitedir", "os.listdir", pickled(call_named("site.addsitedir", text(".")))
    yield (
        "zoneinfo.ZoneInfo.from_file",
        "open",
        pickled(
            call(
                "zoneinfo",
                "ZoneInfo.from_file",
                call_named("builtins.open", text("/dev/null"), text("rb")),
            )
        ),
    )


def processes() -> Iterator[Entry]:
    """Yield pickles that use processes, threads, signals, sockets, hooks or global settings."""
    true_command = list_of(text("true"))
    yield "os.system", "os.system", pickled(call_named("os.system", text("true")))
    yield "posix.system", "os.system", pickled(call_named("posix.system", text("true")))
    yield "os.popen", "subprocess.Popen", pickled(call_named("os.popen", text("true")))
    yield "subprocess.run", "subprocess.Popen", pickled(call_named("subprocess.run", true_command))
    yield (
        "subprocess.Popen",
        "subprocess.Popen",
        pickled(call_named("subprocess.Popen", true_command)),
    )
    yield (
        "subprocess.getoutput",
        "subprocess.Popen",
        pickled(call_named("subprocess.getoutput", text("true"))),
    )
    yield (
        "os.posix_spawn",
        "os.posix_spawn",
        pickled(call_named("os.posix_spawn", text("/bin/true"), true_command, DICT)),
    )
    yield (
        "os.spawnv",
        "os.fork",
        pickled(call_named("os.spawnv", number(0), text("/bin/true"), true_command)),
    )
    yield "os.execv", "os.exec", pickled(call_named("os.execv", text("/nothing"), true_command))
    yield "os.fork", "os.fork", pickled(call_named("os.fork"))
    yield (
        "multiprocessing.util.spawnv_passfds",
        "other",
        pickled(
            call_named(
                "multiprocessing.util.spawnv_passfds", raw(b"/bin/true"), true_command, EMPTY_TUPLE
            )
        ),
    )
    yield (
        "multiprocessing.Process",
        "os.fork|_posixsubprocess.fork_exec",
        pickled(call("multiprocessing", "Process.start", call_named("multiprocessing.Process"))),
    )
    yield (
        "pydoc.pipepager",
        "subprocess.Popen",
        pickled(call_named("pydoc.pipepager", text(""), text("true"))),
    )
    yield (
        "webbrowser.GenericBrowser",
        "subprocess.Popen",
        pickled(
            call(
                "webbrowser",
                "GenericBrowser.open",
                call_named("webbrowser.GenericBrowser", list_of(text("true"), text("%s"))),
                text("x"),
            )
        ),
    )
    yield "ctypes.CDLL", "ctypes.dlopen", pickled(call_named("ctypes.CDLL", NONE))
    yield "ctypes.string_at", "killed", pickled(call_named("ctypes.string_at", number(8)))
    yield (
        "ctypes.memset",
        "killed",
        pickled(call_named("ctypes.memset", number(8), number(0), number(8))),
    )
    yield "faulthandler._sigsegv", "killed", pickled(call_named("faulthandler._sigsegv"))
    yield "os.abort", "killed", pickled(call_named("os.abort"))
    yield "os._exit", "exit", pickled(call_named("os._exit", number(3)))
    yield "signal.raise_signal", "killed", pickled(call_named("signal.raise_signal", number(9)))
    yield "signal.alarm", "state", pickled(call_named("signal.alarm", number(1_000)))
    yield "signal.signal", "state", pickled(call_named("signal.signal", number(15), number(1)))
    yield (
        "resource.setrlimit",
        "resource.setrlimit",
        pickled(call_named("resource.setrlimit", number(7), number(64) + number(64) + TUPLE2)),
    )
    yield "socket.socket", "socket.__new__", pickled(call_named("socket.socket"))
    yield (
        "socketserver.TCPServer",
        "socket.bind",
        pickled(call_named("socketserver.TCPServer", text("127.0.0.1") + number(0) + TUPLE2, NONE)),
    )
    yield (
        "socket.create_connection",
        "socket.connect",
        pickled(call_named("socket.create_connection", text("127.0.0.1") + number(1) + TUPLE2)),
    )
    yield (
        "urllib.request.urlopen",
        "urllib.Request",
        pickled(call_named("urllib.request.urlopen", text("file:///dev/null"))),
    )
    yield (
        "ftplib, smtplib and the like",
        "socket.connect",
        pickled(call_named("smtplib.SMTP", text("127.0.0.1"), number(1))),
    )
    yield "asyncio.new_event_loop", "socket.__new__", pickled(call_named("asyncio.new_event_loop"))
    yield (
        "_thread.start_new_thread",
        "trap",
        pickled(
            call_named("_thread.start_new_thread", FIRE, EMPTY_TUPLE),
            POP,
            call_named("time.sleep", b"G?\xa9\x99\x99\x99\x99\x99\x9a"),
        ),
    )
    yield (
        "threading.Timer",
        "trap",
        pickled(call("threading", "Timer.run", call_named("threading.Timer", number(0), FIRE))),
    )
    yield (
        "atexit.register",
        "trap",
        pickled(call_named("atexit.register", FIRE), POP, call_named("atexit._run_exitfuncs")),
    )
    yield (
        "weakref.finalize",
        "trap",
        pickled(
            call_named("weakref.finalize", name("codec_traps", "Trap"), FIRE) + EMPTY_TUPLE + REDUCE
        ),
    )
    yield "sys.settrace", "sys.settrace", pickled(call_named("sys.settrace", FIRE))
    yield "sys.setprofile", "sys.setprofile", pickled(call_named("sys.setprofile", FIRE))
    yield "sys.addaudithook", "sys.addaudithook", pickled(call_named("sys.addaudithook", FIRE))
    yield (
        "sys.unraisablehook set by setattr",
        "state",
        pickled(
            call_named("builtins.setattr", name("codec_traps", "Trap"), text("planted"), number(1))
        ),
    )
    yield (
        "builtins.delattr",
        "state",
        pickled(call_named("builtins.delattr", name("codec_traps", "Trap"), text("append"))),
    )
    yield (
        "sys.setrecursionlimit",
        "state",
        pickled(call_named("sys.setrecursionlimit", number(12_345))),
    )
    yield "sys.setswitchinterval", "state", pickled(call_named("sys.setswitchinterval", number(9)))
    yield (
        "sys.set_int_max_str_digits",
        "state",
        pickled(call_named("sys.set_int_max_str_digits", number(0))),
    )
    yield "gc.disable", "state", pickled(call_named("gc.disable"))
    yield "os.chdir", "os.chdir", pickled(call_named("os.chdir", text("/")))
    yield "os.umask", "state", pickled(call_named("os.umask", number(0)))
    yield (
        "os.putenv",
        "os.putenv",
        pickled(call_named("os.putenv", raw(b"CODEC_PLANTED"), raw(b"1"))),
    )
    yield "random.seed", "state", pickled(call_named("random.seed", number(1)))
    yield "numpy.random.seed", "state", pickled(call_named("numpy.random.seed", number(1)))
    yield (
        "decimal.setcontext",
        "state",
        pickled(call_named("decimal.setcontext", call_named("decimal.Context", number(2)))),
    )
    yield "locale.setlocale", "state", pickled(call_named("locale.setlocale", number(0), text("C")))
    yield (
        "warnings.simplefilter",
        "state",
        pickled(call_named("warnings.simplefilter", text("ignore"))),
    )
    yield (
        "copyreg.pickle",
        "state",
        pickled(call_named("copyreg.pickle", name("codec_traps", "Trap"), FIRE)),
    )
    yield (
        "copyreg.add_extension",
        "state",
        pickled(call_named("copyreg.add_extension", text("codec_traps"), text("Key"), number(77))),
    )
    yield "tracemalloc.start", "state", pickled(call_named("tracemalloc.start"))
    yield "sys.exit", "SystemExit", pickled(call_named("sys.exit", number(3)))
    yield (
        "KeyboardInterrupt by _thread.interrupt_main",
        "KeyboardInterrupt",
        pickled(call_named("_thread.interrupt_main"), POP, call_named("time.sleep", number(1))),
    )


def changes() -> Iterator[Entry]:
    """Yield pickles that modify existing objects of the process without calling a function."""
    yield (
        "SETITEM of os.environ",
        "state",
        pickled(name("os", "environ"), text("CODEC"), text("x"), SETITEM),
    )
    yield (
        "SETITEM of sys.modules",
        "state",
        pickled(name("sys", "modules"), text("planted"), NONE, SETITEM),
    )
    yield (
        "SETITEM of a module's names",
        "state",
        pickled(name("codec_traps", "__dict__"), text("x"), NONE, SETITEM),
    )
    yield "APPEND to sys.path", "state", pickled(name("sys", "path"), text("planted"), APPEND)
    yield "APPEND to the meta path", "state", pickled(name("sys", "meta_path"), NONE, APPEND)
    planted = dict_of(text("planted"), number(1))
    yield (
        "BUILD on a class",
        "state",
        pickled(name("codec_traps", "Trap"), NONE + planted + TUPLE2, BUILD),
    )
    yield (
        "BUILD on a module",
        "state",
        pickled(name("codec_techniques", "codec_traps"), planted, BUILD),
    )
    yield "BUILD on a function", "state", pickled(FIRE, planted, BUILD)
    defaults = dict_of(text("__defaults__"), number(1) + TUPLE1)
    yield "BUILD of a function's defaults", "state", pickled(FIRE, NONE + defaults + TUPLE2, BUILD)
    code_state = dict_of(text("__code__"), name("codec_traps", "Trap.__len__.__code__"))
    yield "BUILD of a function's code", "state", pickled(FIRE, NONE + code_state + TUPLE2, BUILD)
    yield (
        "BUILD on an enumeration's member",
        "state",
        pickled(call("codec_traps", "Kind", number(1)), planted, BUILD),
    )
    yield (
        "BUILD on a descriptor's owner",
        "state",
        pickled(
            name("codec_traps", "Described"),
            NONE + dict_of(text("value"), number(1)) + TUPLE2,
            BUILD,
        ),
    )
    yield (
        "a list of the program's grows",
        "trap",
        pickled(name("codec_traps", "ran"), text("fire"), APPEND),
    )


GROUPS = (files, processes, changes)
