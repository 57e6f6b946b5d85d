/* python.exe, as CPython's own is: a few lines around the library that lies beside it. */
#include <windows.h>

typedef int (*main_of_python)(int, wchar_t **);

int wmain(int count, wchar_t **arguments)
{
    HMODULE library = LoadLibraryW(L"" LIBRARY);
    return ((main_of_python)(void *)GetProcAddress(library, "Py_Main"))(count, arguments);
}
