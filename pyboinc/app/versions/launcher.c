/* The main program of an app version for Windows: this launcher, with a zip behind it.

   A BOINC client starts it in a slot.  It unpacks the zip, which holds a whole Python, into
   SLOT\_runtime, starts that Python with the slave half of PyBOINC, waits for its end, and ends
   with its exit status.  Without a client it does the same in any directory.

   Why Python is a process of its own, in the slot: Windows looks for libraries beside a program
   before it looks among its own.  Beside this one is the project's directory, where the project's
   server may put files that nobody has signed.  Beside that Python is what was unpacked here.

   Whatever the slave starts is in one job object with Python.  All of it ends when this process
   ends, however that comes about.  All of it is held while the client says "suspend": Python asks
   for that, because no program can hold all threads of its own.

   launcher.exe is what GCC 12-win32, of Debian 12's gcc-mingw-w64-x86-64, makes of this file by
   x86_64-w64-mingw32-gcc -Os -s -Wl,--no-insert-timestamp launcher.c -lntdll   */

#define WIN32_LEAN_AND_MEAN
#include <windows.h>
#include <stdio.h>

#define RUNTIME L"_runtime"
#define LONGEST 4096 /* characters of a path */
#define MOST 4096    /* processes of a task */

/* In ntdll since Windows XP; the documented way is to hold each thread by itself. */
LONG NTAPI NtSuspendProcess(HANDLE process);
LONG NTAPI NtResumeProcess(HANDLE process);

static HANDLE output;       /* where people look for what a task said */
static BOOL has_client;
static HANDLE job;          /* of all that the slave starts */
static STARTUPINFOW start = {.cb = sizeof start};

static void say(const char *text)
{
    DWORD written;
    WriteFile(output, text, lstrlenA(text), &written, NULL);
}

/* End, and have the client start this task again in ten minutes. */
static void end_for_now(const char *why)
{
    output = CreateFileW(L"boinc_temporary_exit", GENERIC_WRITE, 0, NULL, CREATE_ALWAYS, 0, NULL);
    say("600\n");
    say(why);
    ExitProcess(0);
}

/* End, because something can't be done; Windows' own words may be in any language. */
static void fail(const char *what, const wchar_t *path)
{
    static char name[3 * LONGEST], text[4 * LONGEST];
    DWORD error = GetLastError();
    BOOL full = error == ERROR_DISK_FULL || error == ERROR_HANDLE_DISK_FULL;
    WideCharToMultiByte(CP_UTF8, 0, path, -1, name, sizeof name, NULL, NULL);
    _snprintf(text, sizeof text - 1, "pyboinc: can not %s %s: Windows' error %lu%s\n",
              what, name, error, full ? ", the disk is full" : "");
    say(text);
    if (full && has_client) end_for_now("no room for Python on the disk\n");
    ExitProcess(1);
}

/* Take the slot, when an earlier process of this task, if there is one, has left it.

   It may be one whose client was killed, and that has not noticed yet. */
static void occupy(void)
{
    for (int tries = 0; CreateFileW(L"boinc_lockfile", GENERIC_WRITE, 0, NULL, OPEN_ALWAYS, 0, NULL)
                        == INVALID_HANDLE_VALUE; tries++) {
        if (tries == 350) end_for_now("another process of this task is still running\n");
        Sleep(100);
    }
}

/* Put *folder*, a separator and *name* together in *path*. */
static void join(wchar_t *path, const wchar_t *folder, const wchar_t *name)
{
    if (lstrlenW(folder) + lstrlenW(name) + 2 > LONGEST) fail("use so long a name:", name);
    lstrcpyW(path, folder);
    lstrcatW(path, L"\\");
    lstrcatW(path, name);
}

/* Give whoever holds a file a moment, such as a scanner for viruses; then fail. */
static void wait_for_others(int tries, const char *what, const wchar_t *path)
{
    if (tries == 50) fail(what, path);
    Sleep(100);
}

/* Remove what a job that was ended, or a project's server, has left at *path*. */
static void clear(const wchar_t *path)
{
    DWORD kind = GetFileAttributesW(path);
    if (kind == INVALID_FILE_ATTRIBUTES) return;
    if ((kind & FILE_ATTRIBUTE_DIRECTORY) && !(kind & FILE_ATTRIBUTE_REPARSE_POINT)) {
        wchar_t *inside = HeapAlloc(GetProcessHeap(), 0, LONGEST * sizeof *inside);
        WIN32_FIND_DATAW found;
        join(inside, path, L"*");
        HANDLE search = FindFirstFileW(inside, &found);
        for (BOOL more = search != INVALID_HANDLE_VALUE; more; more = FindNextFileW(search, &found))
            if (lstrcmpW(found.cFileName, L".") && lstrcmpW(found.cFileName, L"..")) {
                join(inside, path, found.cFileName);
                clear(inside);
            }
        FindClose(search);
        HeapFree(GetProcessHeap(), 0, inside);
    }
    SetFileAttributesW(path, FILE_ATTRIBUTE_NORMAL);
    BOOL (WINAPI *removed)(const wchar_t *) =
        kind & FILE_ATTRIBUTE_DIRECTORY ? RemoveDirectoryW : DeleteFileW;
    for (int tries = 1; !removed(path); tries++) wait_for_others(tries, "remove", path);
}

static DWORD number(const unsigned char *at, int bytes)
{
    DWORD value = 0;
    while (bytes--) value = value << 8 | at[bytes];
    return value;
}

/* Unpack the zip behind the program *self*: members that are not compressed, folders first. */
static void unpack(const wchar_t *self)
{
    static wchar_t name[LONGEST], path[LONGEST];
    HANDLE file = CreateFileW(self, GENERIC_READ, FILE_SHARE_READ, NULL, OPEN_EXISTING, 0, NULL);
    HANDLE mapping = CreateFileMappingW(file, NULL, PAGE_READONLY, 0, 0, NULL);
    const unsigned char *whole = mapping ? MapViewOfFile(mapping, FILE_MAP_READ, 0, 0, 0) : NULL;
    if (!whole) fail("read", self);
    const unsigned char *end = whole + GetFileSize(file, NULL) - 22;
    const unsigned char *earliest = end - (1 << 20); /* a certificate may follow, if signtool ran */
    SetLastError(ERROR_BAD_FORMAT);
    while (number(end, 4) != 0x06054b50)
        if (end-- == earliest) fail("find Python in", self);
    const unsigned char *entry = end - number(end + 12, 4);
    const unsigned char *zip = entry - number(end + 16, 4);
    for (int tries = 1; !CreateDirectoryW(RUNTIME, NULL); tries++)
        wait_for_others(tries, "make", RUNTIME);
    for (int count = number(end + 10, 2); count--; entry += 46 + number(entry + 28, 2)) {
        const unsigned char *member = zip + number(entry + 42, 4);
        DWORD size = number(entry + 24, 4), written = 0;
        int length = number(entry + 28, 2);
        const char *utf8 = (const char *)entry + 46;
        name[MultiByteToWideChar(CP_UTF8, 0, utf8, length, name, LONGEST - 1)] = 0;
        for (wchar_t *c = name; *c; c++)
            if (*c == L'/') *c = L'\\';
        join(path, RUNTIME, name);
        if (path[lstrlenW(path) - 1] == L'\\') {
            if (!CreateDirectoryW(path, NULL)) fail("make", path);
            continue;
        }
        HANDLE to = CreateFileW(path, GENERIC_WRITE, 0, NULL, CREATE_NEW, 0, NULL);
        if (to == INVALID_HANDLE_VALUE || !WriteFile(to, member + 30 + length, size, &written, NULL)
            || !CloseHandle(to))
            fail("write", path);
    }
    UnmapViewOfFile(whole);
    CloseHandle(mapping);
    CloseHandle(file);
}

/* What Python sends, in pyboinc/slave/windows.py: the client, and the memory that it shares. */
struct request { DWORD client; char memory[60]; };

/* Say whether there is a process with this number, if need be one of another user's. */
static BOOL is_alive(DWORD number)
{
    HANDLE process = OpenProcess(SYNCHRONIZE, FALSE, number);
    if (!process) return GetLastError() == ERROR_ACCESS_DENIED;
    BOOL alive = WaitForSingleObject(process, 0) == WAIT_TIMEOUT;
    CloseHandle(process);
    return alive;
}

/* Wait until the client has said something, or is gone. */
static void wait_for_client(const struct request *request)
{
    HANDLE memory = OpenFileMappingA(FILE_MAP_READ, FALSE, request->memory);
    const volatile char *message = memory ? MapViewOfFile(memory, FILE_MAP_READ, 0, 0, 0) : NULL;
    while (message && !*message && is_alive(request->client)) Sleep(100);
    UnmapViewOfFile((const void *)message);
    CloseHandle(memory);
}

/* Let no process of the job run until then. */
static void hold(const struct request *request)
{
    static struct { JOBOBJECT_BASIC_PROCESS_ID_LIST list; ULONG_PTR more[MOST]; } all;
    static ULONG_PTR known[MOST];
    static HANDLE held[MOST];
    DWORD count = 0, before;
    do { /* until a round finds nobody new: who is not held yet may start another */
        before = count;
        QueryInformationJobObject(job, JobObjectBasicProcessIdList, &all, sizeof all, NULL);
        for (DWORD i = 0; i < all.list.NumberOfProcessIdsInList && count < MOST; i++) {
            ULONG_PTR id = all.list.ProcessIdList[i];
            DWORD j = 0;
            while (j < count && known[j] != id) j++;
            if (j < count) continue;
            known[count] = id;
            held[count] = OpenProcess(PROCESS_SUSPEND_RESUME, FALSE, id);
            if (held[count]) NtSuspendProcess(held[count]);
            count++;
        }
    } while (count > before);
    wait_for_client(request);
    while (count--)
        if (held[count]) {
            NtResumeProcess(held[count]);
            CloseHandle(held[count]);
        }
}

/* Choose what Python reads from and prints to. */
static void redirect(SECURITY_ATTRIBUTES *inherited)
{
    const DWORD all = FILE_SHARE_READ | FILE_SHARE_WRITE;
    start.dwFlags = STARTF_USESTDHANDLES;
    start.hStdInput = GetStdHandle(STD_INPUT_HANDLE);
    start.hStdOutput = GetStdHandle(STD_OUTPUT_HANDLE);
    start.hStdError = GetStdHandle(STD_ERROR_HANDLE);
    if (has_client) { /* on Windows it leaves this to the task */
        start.hStdInput = CreateFileW(L"NUL", GENERIC_READ, all, inherited, OPEN_EXISTING, 0, 0);
        start.hStdOutput = start.hStdError = CreateFileW(
            L"stderr.txt", FILE_APPEND_DATA | SYNCHRONIZE, all, inherited, OPEN_ALWAYS, 0, 0);
    }
    output = start.hStdError;
}

/* Make a job object whose processes end when this one does. */
static void make_job(void)
{
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION limits = {0};
    job = CreateJobObjectW(NULL, NULL);
    limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
    if (!SetInformationJobObject(job, JobObjectExtendedLimitInformation, &limits, sizeof limits))
        fail("make", L"a job object");
}

/* Start the Python that was unpacked, in the job object; return it. */
static HANDLE start_python(void)
{
    static wchar_t runtime[LONGEST], python[LONGEST], command[3 * LONGEST];
    PROCESS_INFORMATION made;
    GetFullPathNameW(RUNTIME, LONGEST - 32, runtime, NULL);
    lstrcpyW(python, runtime);
    lstrcatW(python, L"\\python.exe");
    /* Nothing of our own command line: it comes from the project's server, and nobody signs it. */
    _snwprintf(command, sizeof command / sizeof *command - 1,
               L"\"%ls\" -I -X utf8 \"%ls\\pyboinc.zip\"", python, runtime);
    if (!CreateProcessW(python, command, 0, 0, TRUE, CREATE_SUSPENDED, NULL, NULL, &start, &made))
        fail("start", python);
    if (!AssignProcessToJobObject(job, made.hProcess)) {
        TerminateProcess(made.hProcess, 1);
        fail("put into a job object", python);
    }
    ResumeThread(made.hThread);
    return made.hProcess;
}

static DWORD status_of(HANDLE python)
{
    DWORD status;
    WaitForSingleObject(python, INFINITE);
    GetExitCodeProcess(python, &status);
    return status;
}

/* End as *python* does.  If the slave has failed, another Python tells the client so that it is no
   error for that: see report_exit in pyboinc/slave/boinc_api.py. */
static DWORD WINAPI end_with(void *python)
{
    static wchar_t text[12];
    DWORD status = status_of(python);
    switch (status) {
    case 0:
    case 194:        /* the client has told it to abort */
    case 0x40010004: /* Windows shuts down; the client starts the task again */
    case 0xC000013A: /* so it does after Ctrl+C */
        break;
    default:
        if (!has_client) break;
        _snwprintf(text, 11, L"%lu", status);
        SetEnvironmentVariableW(L"PYBOINC_SLAVE_ENDED", text);
        status = status_of(start_python());
    }
    ExitProcess(status);
}

int main(void)
{
    static wchar_t self[LONGEST], pipes[24];
    SECURITY_ATTRIBUTES inherited = {sizeof inherited, NULL, TRUE};
    HANDLE requests, asking, answers, answering;
    struct request request;
    DWORD size;

    SetErrorMode(SEM_FAILCRITICALERRORS | SEM_NOGPFAULTERRORBOX | SEM_NOOPENFILEERRORBOX);
    SetDllDirectoryW(L""); /* nor are libraries looked for in the slot, by Python either */
    has_client = GetFileAttributesW(L"init_data.xml") != INVALID_FILE_ATTRIBUTES;
    redirect(&inherited);
    if (has_client) occupy();
    if (!GetModuleFileNameW(NULL, self, LONGEST)) fail("find", L"this program");
    clear(RUNTIME);
    unpack(self);

    if (!CreatePipe(&requests, &asking, &inherited, 0)
        || !CreatePipe(&answers, &answering, &inherited, 0)
        || !SetHandleInformation(requests, HANDLE_FLAG_INHERIT, 0)
        || !SetHandleInformation(answering, HANDLE_FLAG_INHERIT, 0))
        fail("make", L"a pipe");
    _snwprintf(pipes, 23, L"%lu %lu", (DWORD)(ULONG_PTR)asking, (DWORD)(ULONG_PTR)answers);
    SetEnvironmentVariableW(L"PYBOINC_SLOT_HOLD", pipes);
    make_job();
    CreateThread(NULL, 0, end_with, start_python(), 0, NULL);
    CloseHandle(asking);
    CloseHandle(answers);
    while (ReadFile(requests, &request, sizeof request, &size, NULL) && size == sizeof request) {
        hold(&request);
        WriteFile(answering, "", 1, &size, NULL);
    }
    Sleep(INFINITE); /* the other thread ends this process */
    return 0;
}
