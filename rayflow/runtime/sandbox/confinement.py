"""What confines a process: resource limits, Landlock and a seccomp allow-list. None of them needs a privilege."""

from __future__ import annotations

import ctypes
import errno
import os
import resource
from collections.abc import Callable, Iterable, Mapping

PR_SET_DUMPABLE, PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 4, 22, 38, 2
BPF_INSTRUCTION_BYTES = 8
MFD_CLOEXEC = 1
UNKNOWN_CALL = -1
MAX_OPEN_FILES = 128
STACK_BYTES = 2**27

ALLOWED_CALLS = (
    *("read", "readv", "pread64", "write", "writev", "lseek", "close", "close_range", "dup", "dup2", "dup3"),
    *("fstat", "stat", "lstat", "newfstatat", "getdents64", "getcwd"),
    *("mmap", "munmap", "mremap", "mprotect", "brk", "futex", "sched_yield", "getrandom"),
    *("rt_sigaction", "rt_sigprocmask", "rt_sigreturn", "sigaltstack", "alarm", "setitimer", "getitimer"),
    *("clock_gettime", "clock_getres", "gettimeofday", "time", "times", "getrusage"),
    *("nanosleep", "clock_nanosleep", "select", "pselect6", "restart_syscall"),
    *("getpid", "gettid", "getuid", "geteuid", "getgid", "getegid", "getrlimit", "exit", "exit_group"),
    "uname",  # `uuid` and `numpy.testing` call it on import
)
"""Each of these acts on the process itself or on descriptors that it holds, or reads file or host metadata."""


class _Filter(ctypes.Structure):
    """The kernel's `sock_fprog`."""

    _fields_ = (("length", ctypes.c_ushort), ("instructions", ctypes.c_char_p))


class Confinement:
    """Rules that are built once and applied in each forked process.

    Args:
        readable: the files and directories that stay readable. None, or a kernel without Landlock: no file can be
            opened, so only modules that are already imported can be used.
        filters: from `seccomp_filters`.

    Attributes:
        has_landlock: whether `readable` is in effect.
    """

    def __init__(self, readable: Iterable[str] | None, filters: Mapping[str, str]) -> None:
        self._restrict_files = None if readable is None else _landlock_rules(readable)
        self.has_landlock = self._restrict_files is not None
        program = bytes.fromhex(filters["read" if self.has_landlock else "closed"])
        self._filter = _Filter(len(program) // BPF_INSTRUCTION_BYTES, program)
        self._prctl = ctypes.CDLL(None, use_errno=True).prctl
        self._prctl.argtypes = (ctypes.c_int, *[ctypes.c_ulong] * 4)

    def apply(self, cpu_seconds: int, address_space_bytes: int, file_bytes: int) -> None:
        """Confine the calling process for good. It must have one thread.

        Raises:
            OSError: the kernel refused a step.
        """
        for name, limit in (
            (resource.RLIMIT_CPU, cpu_seconds),
            (resource.RLIMIT_AS, address_space_bytes),
            (resource.RLIMIT_FSIZE, file_bytes),
            (resource.RLIMIT_STACK, STACK_BYTES),
            (resource.RLIMIT_NOFILE, MAX_OPEN_FILES),
            (resource.RLIMIT_CORE, 0),
        ):
            hard = resource.getrlimit(name)[1]
            allowed = limit if hard == resource.RLIM_INFINITY else min(limit, hard)
            resource.setrlimit(name, (allowed, allowed))
        self._set(PR_SET_DUMPABLE, 0)  # a core handler that is a pipe ignores RLIMIT_CORE
        self._set(PR_SET_NO_NEW_PRIVS, 1)
        if self._restrict_files is not None:
            ctypes.set_errno(0)
            self._restrict_files()
        self._set(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(self._filter))

    def _set(self, option: int, value: int, address: int = 0) -> None:
        if self._prctl(option, value, address, 0, 0):
            code = ctypes.get_errno()
            raise OSError(code, f"prctl({option}): {os.strerror(code)}")


def _landlock_rules(readable: Iterable[str]) -> Callable[[], None] | None:
    """The function that restricts its caller to `readable`; None where the kernel has no Landlock."""
    import landlock

    ctypes.set_errno(0)  # the package takes any errno for a failure, even an old one
    try:
        rules = landlock.Ruleset()
    except (
        OSError,
        ValueError,
    ):  # ValueError: the package cannot parse every kernel's version for its message
        return None
    read, list_directory = landlock.FSAccess.READ_FILE, landlock.FSAccess.READ_DIR
    for path in filter(os.path.exists, readable):
        rules.allow(path, rules=read | list_directory if os.path.isdir(path) else read)
    landlock.plumbing.get_prctl()  # the package builds these at first use, which would be in every fork
    landlock.plumbing.get_restrict_self()
    return rules.apply


def memfd_create(name: str) -> int:
    """`os.memfd_create`, which a Python that was built against an old C library lacks, such as conda's."""
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "the C library has no memfd_create, which needs glibc 2.27")
    if (descriptor := create(name.encode(), MFD_CLOEXEC)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def seccomp_filters() -> dict[str, str]:
    """The two filters in hexadecimal: "read" lets files be opened for reading, and "closed" does not.

    The client builds them, so that the fork server need not load libseccomp.
    """
    return {"read": _seccomp_program(may_open=True).hex(), "closed": _seccomp_program(may_open=False).hex()}


def _seccomp_program(may_open: bool) -> bytes:
    """The filter as BPF. A call that is not listed fails with EPERM; a call of another architecture kills."""
    import fcntl

    import pyseccomp as seccomp

    rules = seccomp.SyscallFilter(seccomp.ERRNO(errno.EPERM))
    for name in ALLOWED_CALLS:
        if seccomp.resolve_syscall(seccomp.Arch.NATIVE, name) != UNKNOWN_CALL:
            rules.add_rule(seccomp.ALLOW, name)
    # Not F_SETOWN, which has the kernel send signals to other processes.
    for command in (fcntl.F_GETFD, fcntl.F_SETFD, fcntl.F_GETFL, fcntl.F_DUPFD_CLOEXEC):
        rules.add_rule(seccomp.ALLOW, "fcntl", seccomp.Arg(1, seccomp.EQ, command))
    rules.add_rule(seccomp.ERRNO(errno.ENOTTY), "ioctl")
    own_process, no_new_limit = seccomp.Arg(0, seccomp.EQ, 0), seccomp.Arg(2, seccomp.EQ, 0)
    rules.add_rule(seccomp.ALLOW, "prlimit64", own_process, no_new_limit)
    # Contest solutions raise their stack limit. The call reports success and changes nothing.
    rules.add_rule(seccomp.ERRNO(0), "prlimit64", own_process, seccomp.Arg(2, seccomp.NE, 0))
    if may_open:
        # Landlock does not see O_PATH, nor O_TRUNC before its third version.
        flags = os.O_ACCMODE | os.O_CREAT | os.O_TRUNC | os.O_PATH
        rules.add_rule(seccomp.ALLOW, "openat", seccomp.Arg(2, seccomp.MASKED_EQ, flags, os.O_RDONLY))
    with open(memfd_create("filter"), "w+b", buffering=0) as file:
        rules.export_bpf(file)
        file.seek(0)
        return file.read()
