"""Requests to a bucket: one client for each process, further tries, and errors as sentences.

Clients are kept here and not in a `Bucket`, which travels to workers: a pickled client holds its keys.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable
from datetime import timedelta
from functools import cache
from typing import Any, TypeVar

from rayflow.errors import BucketError, ConfigError, MissingPackageError
from rayflow.redaction import hide, secrets_of_environment
from rayflow.storage.bucket.credentials import access_to
from rayflow.storage.bucket.outage import Attempts

Result = TypeVar("Result")

RETRIES = 8
"""Of obstore, with growing waits: after an error of the server, or when it is told to slow down. They last seconds.

Longer waits are `outage`'s, in Python, where a signal can end them.
"""
_CODE = re.compile(r"<Code>(\w+)</Code>")


class RefusedError(Exception):
    """The condition of a request did not hold: the object is there, or is another version."""


def ask(url: str, request: Callable[[Any], Result]) -> Result:
    """Make a request about the object `url` with its bucket's client; it is repeated while an outage lasts.

    Raises:
        FileNotFoundError: there is no such object.
        RefusedError: see there.
        BucketError: the store cannot be reached, has no such bucket, or does not let us.
    """
    scheme, _, name = url.split("/", 3)[:3]
    store = client(scheme[:-1], name, os.getpid())
    from obstore import exceptions

    attempts = Attempts(url)
    while True:
        try:
            result = request(store)
        except (exceptions.AlreadyExistsError, exceptions.PreconditionError):
            attempts.answered()
            raise RefusedError(url) from None
        except (exceptions.BaseError, FileNotFoundError) as error:
            said = str(error).partition("\n\nDebug source")[0]
            if sentence := permanent_error(url, said):
                raise BucketError(sentence) from None
            # An upload in parts is unknown once it is finished, also where the answer to that was lost.
            if isinstance(error, FileNotFoundError | exceptions.NotFoundError) and "NoSuchUpload" not in said:
                attempts.answered()
                raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), url) from None
            attempts.failed(said, may_pass=isinstance(error, exceptions.GenericError))
        else:
            attempts.answered()
            return result


def permanent_error(url: str, said: str) -> str:
    """What to say of an answer that no further try changes; "" of any other."""
    code = next(iter(_CODE.findall(said)), "")
    if code in ("NoSuchBucket", "ContainerNotFound"):
        return f"{url}: there is no such bucket. Correct its name, or create it: rayflow does not create buckets."
    if code == "RequestTimeTooSkewed":
        return (
            f"{url}: the store rejects requests because this machine's clock is wrong. Synchronize the clock "
            "(NTP)."
        )
    if "incorrectly configured region" in said or code in (
        "PermanentRedirect",
        "AuthorizationHeaderMalformed",
    ):
        return f"{url} is in another region: set AWS_REGION to the bucket's region."
    if "403 Forbidden" in said or "401 Unauthorized" in said or code == "ExpiredToken":
        return (
            f"{url}: the store rejects these credentials{f' ({code})' if code else ''}. They must be valid and "
            "allow listing and reading; runs also need writing and deleting."
        )
    if "501 Not Implemented" in said:
        return f"{url}: the store does not support this request; runs need conditional writes. Use another store."
    return ""


@cache
def client(scheme: str, bucket: str, process: int) -> Any:
    """obstore's client of a bucket; `process` keeps a child from using its parent's connections."""
    try:
        from obstore import exceptions, store
    except ImportError:
        raise MissingPackageError.of("obstore", f"{scheme}://", "buckets") from None
    access = access_to(scheme)
    kind: Any = {"s3": store.S3Store, "gs": store.GCSStore, "az": store.AzureStore}[scheme]
    try:
        return kind(
            bucket,
            config=access.settings,
            credential_provider=access.provider,
            client_options={"allow_http": access.is_plain_http, "timeout": timedelta(minutes=5)},
            retry_config={"max_retries": RETRIES, "retry_timeout": timedelta(minutes=1)},
        )
    except (exceptions.BaseError, ValueError) as error:
        said = hide(str(error).splitlines()[0], *secrets_of_environment().values())
        raise ConfigError(f"The settings or credentials for {scheme}:// cannot be used: {said}") from None
