"""The architectures that the programs are built for."""

import platform

# By OCI's name of an architecture: the names of uname and of readelf.
MACHINES = {"amd64": ("x86_64", "X86-64"), "arm64": ("aarch64", "AArch64")}
NATIVE_ARCH = next((arch for arch, names in MACHINES.items() if platform.machine() in names), platform.machine())


def tool(name: str, arch: str) -> str:
    """The command of gcc or of binutils for an architecture."""
    return name if arch == NATIVE_ARCH else f"{MACHINES[arch][0]}-linux-gnu-{name}"
