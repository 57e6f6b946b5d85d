"""What a BOINC client does for one task on Windows (its client/app_start.cpp); it runs there.

    python.exe client.py PROGRAM ARGUMENTS...

The current directory is a slot that :class:`clients.Client` has made.  The shared memory has a name
on Windows; here it is a file as well, so that the test on Linux can speak through it.  This program
ends with the task, and with its exit status.
"""

import mmap
import os
import re
import subprocess
import sys

NAME = f"boinc_{os.getpid()}"

with open("boinc_mmap_file", "r+b") as file:
    memory = mmap.mmap(file.fileno(), 0, tagname="shm_" + NAME)
with open("init_data.xml") as file:
    told = re.sub("<(client_pid|comm_obj_name)>.*\n", "", file.read())
here = f"<client_pid>{os.getpid()}</client_pid>\n<comm_obj_name>{NAME}</comm_obj_name>\n"
with open("init_data.xml", "w") as file:
    file.write(told.replace("</app", here + "</app"))
task = subprocess.Popen(
    sys.argv[1:],
    creationflags=subprocess.CREATE_NEW_PROCESS_GROUP
    | subprocess.CREATE_NO_WINDOW
    | subprocess.IDLE_PRIORITY_CLASS,
)
os._exit(task.wait() & 0xFF)
