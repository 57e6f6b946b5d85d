"""Builds a stand-in for NVIDIA's driver library, so that a computer seems to have GPUs."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

MEMORY = 8 << 30

_SOURCE = r"""
#include <stdio.h>
#include <stdlib.h>

static int count(void) {
    const char *visible = getenv("CUDA_VISIBLE_DEVICES");
    if (!visible) return DEVICES;
    if (!DEVICES || !*visible || *visible == '-') return 0;
    int found = 1;
    for (; *visible; visible++) found += *visible == ',';
    return found;
}
int cuInit(unsigned flags) { return count() ? 0 : 100; }
int cuDriverGetVersion(int *version) { *version = 12040; return 0; }
int cuDeviceGetCount(int *devices) { *devices = count(); return 0; }
int cuDeviceGet(int *device, int ordinal) { *device = ordinal; return 0; }
int cuDeviceGetName(char *name, int size, int device) {
    snprintf(name, size, "Test GPU");
    return 0;
}
int cuDeviceGetAttribute(int *value, int attribute, int device) {
    enum { CLOCK_KHZ = 13, PCI_BUS = 33 };
    *value = attribute == CLOCK_KHZ ? 1500000 : attribute == PCI_BUS ? device + 1 : 8;
    return 0;
}
int cuDeviceComputeCapability(int *major, int *minor, int device) {
    *major = 8;
    *minor = 6;
    return 0;
}
int cuDeviceTotalMem(size_t *total, int device) { *total = MEMORY; return 0; }
int cuDeviceTotalMem_v2(size_t *total, int device) { *total = MEMORY; return 0; }
int cuMemGetInfo(size_t *unused, size_t *total) { *unused = *total = MEMORY; return 0; }
int cuMemGetInfo_v2(size_t *unused, size_t *total) { *unused = *total = MEMORY; return 0; }
int cuCtxCreate(void) { return 0; }
int cuCtxDestroy(void) { return 0; }
int cuMemAlloc(void) { return 0; }
int cuMemFree(void) { return 0; }
"""


def fake_gpus(directory: Path, devices: int = 2) -> dict[str, str]:
    """Build the library in *directory*; return the variables with which a process finds it."""
    if shutil.which("cc") is None:
        pytest.skip("needs a C compiler")
    directory.mkdir(parents=True, exist_ok=True)
    library = directory / "libcuda.so"
    macros = f"-DDEVICES={devices}", f"-DMEMORY={MEMORY}ULL"
    command = ["cc", "-shared", "-fPIC", *macros, "-o", library, "-x", "c", "-"]
    subprocess.run(command, input=_SOURCE, text=True, check=True)
    shutil.copyfile(library, directory / "libcuda.so.1")
    return {"LD_LIBRARY_PATH": str(directory)}
