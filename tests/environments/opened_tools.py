"""A tool that reads a file which its module has opened. Forks would share the position in it."""

SOURCE = open(__file__, "rb", buffering=0)  # noqa: SIM115


def read(size: int) -> str:
    """Reads on.

    Args:
        size: In bytes.
    """
    return SOURCE.read(size).decode()
