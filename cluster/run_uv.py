"""`python cluster/run_uv.py ARGUMENTS` runs uv with pip's settings, which uv does not read itself.

They are passed as environment variables, because an index's URL may hold a password. The user's UV_* variables win.
`--cpu-torch` among the arguments adds PyTorch's index for CPU builds, unless the user has set an index or find-links.
"""

from __future__ import annotations

import ast
import os
import subprocess
import sys

VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "proxy": "ALL_PROXY",
    "timeout": "UV_HTTP_TIMEOUT",
    "default-timeout": "UV_HTTP_TIMEOUT",
}
CPU_INDEX = "https://download.pytorch.org/whl/cpu"
FLAGS = {"no-index": "--no-index", "no-cache-dir": "--no-cache", "no-deps": "--no-deps"}
SOURCES = ("UV_INDEX_URL", "UV_EXTRA_INDEX_URL", "UV_FIND_LINKS", "UV_INDEX", "UV_DEFAULT_INDEX")


def pip_settings() -> dict[str, str]:
    """What `pip install` would use, from its files and its environment variables."""
    # With `quiet` among its settings, pip would list nothing.
    listed = subprocess.check_output(
        [sys.executable, "-m", "pip", "config", "list"], env=os.environ | {"PIP_QUIET": "0"}, text=True
    )
    settings = {}
    for section in ("global.", "install.", ":env:."):  # by rising precedence
        for line in listed.splitlines():
            if line.startswith(section):
                name, _, value = line.removeprefix(section).partition("=")
                settings[name] = ast.literal_eval(value)
    return settings


def uv_environment(settings: dict[str, str]) -> dict[str, str]:
    """This process's environment, with the variables that stand for pip's settings."""
    # Like pip, uv is to look for a version in all indexes, and not only in the first that has the package's name.
    variables = {"UV_INDEX_STRATEGY": "unsafe-best-match"}
    for name, variable in VARIABLES.items():
        values = settings.get(name, "").split()
        if not values:
            continue
        if variable == "UV_FIND_LINKS":
            # pip skips a missing directory, and uv fails on it.
            links = [
                each for each in map(os.path.expanduser, values) if "://" in each or os.path.exists(each)
            ]
            if links:
                variables[variable] = ",".join(links)
        elif variable == "UV_HTTP_TIMEOUT":
            variables[variable] = str(round(float(values[0])))
        else:
            variables[variable] = " ".join(values)
    return variables | dict(os.environ)


def main(arguments: list[str]) -> None:
    """Replace this process with uv."""
    from uv import find_uv_bin

    settings = pip_settings()
    environment = uv_environment(settings)
    if "--cpu-torch" in arguments:
        arguments.remove("--cpu-torch")
        if not any(environment.get(variable) for variable in SOURCES):
            environment["UV_EXTRA_INDEX_URL"] = CPU_INDEX
    for name, flag in FLAGS.items():
        if settings.get(name, "").lower() in ("1", "true", "yes", "on"):
            arguments.append(flag)
    os.execve(find_uv_bin(), ["uv", *arguments], environment)


if __name__ == "__main__":
    main(sys.argv[1:])
