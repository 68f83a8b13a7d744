"""Google's workload identity federation and service account impersonation, whose files obstore does not read."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rayflow.errors import ConfigError, MissingPackageError

_TYPES = ("external_account", "external_account_authorized_user", "impersonated_service_account")
_SCOPES = ["https://www.googleapis.com/auth/cloud-platform"]


def federated_provider(path: str) -> Callable[[], Any] | None:
    """The provider of tokens for a file of one of these types; None for any other file.

    Raises:
        ConfigError: the file is incomplete, or Google refuses it.
    """
    try:
        info = json.loads(Path(path).read_text(encoding="utf-8"))
    except (OSError, ValueError):  # obstore reports it
        return None
    if not isinstance(info, dict) or info.get("type") not in _TYPES:
        return None
    try:
        from google.auth import exceptions
        from obstore.auth.google import GoogleCredentialProvider
    except ImportError:
        raise MissingPackageError.of("google-auth", f"gs:// with '{info['type']}'", "buckets") from None
    try:
        provider = GoogleCredentialProvider(_credentials(info))
        provider()  # an error inside a request would be taken for an outage
    except (exceptions.GoogleAuthError, ValueError, KeyError) as error:
        raise ConfigError(f"The credentials for gs:// in {path} cannot be used: {error}") from None
    return provider


def _credentials(info: dict[str, Any]) -> Any:
    """google-auth's generic loader is deprecated, and makes a request of its own to look up the project."""
    from google.auth import (
        aws,
        external_account_authorized_user,
        identity_pool,
        impersonated_credentials,
        pluggable,
    )

    if info["type"] == "impersonated_service_account":
        return impersonated_credentials.Credentials.from_impersonated_service_account_info(info, _SCOPES)
    if info["type"] == "external_account_authorized_user":
        return external_account_authorized_user.Credentials.from_info(info)
    source = info["credential_source"]
    module: Any = (
        aws if "environment_id" in source else pluggable if "executable" in source else identity_pool
    )
    return module.Credentials.from_info(info, scopes=_SCOPES)
