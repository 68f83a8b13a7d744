"""Who this process is to a cloud's storage: from the environment, or from the files of the cloud's own tools.

obstore and deltalake ask the machine's metadata address whenever they find no credentials. On a laptop that is a long
wait, and on a shared machine somebody else's identity. So neither is started without credentials, unless `INSTANCE`
asks for the machine's own.

If no variable sets the S3 region or endpoint, they come from the AWS profile, including its `services` section. For a
refresh on Azurite, Azure's emulator, deltalake also needs AZURE_STORAGE_USE_EMULATOR=true.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rayflow.errors import ConfigError, MissingPackageError
from rayflow.storage.bucket.google_federation import federated_provider

INSTANCE = "RAYFLOW_INSTANCE_CREDENTIALS"
_ELSE = (
    f"To use the node's instance identity, set {INSTANCE}=1. Every node of a cluster needs credentials: `rayflow "
    "submit --env NAME` forwards a variable."
)


@dataclass(frozen=True)
class Access:
    """What a client of one cloud is made with.

    Attributes:
        settings: by the names that obstore and deltalake share.
        provider: one of `obstore.auth`, for credentials that expire; None where the settings are enough.
    """

    settings: dict[str, str] = field(repr=False)
    provider: Callable[[], Any] | None = field(default=None, repr=False)

    @property
    def is_plain_http(self) -> bool:
        """Whether the user has named a server without TLS, which clients refuse unless they are told."""
        return any(self.settings.get(key, "").startswith("http://") for key in ("endpoint", "base_url"))

    def storage_options(self) -> dict[str, str]:
        """The same for deltalake, which takes texts alone.

        Raises:
            ConfigError: deltalake cannot use these credentials.
        """
        keys = self.provider() if self.provider else {}
        if keys and "access_key_id" not in keys:  # Google's bearer token
            raise ConfigError(
                "A nightly table on gs:// cannot use federated or impersonated credentials, which deltalake "
                "does not read. Set GOOGLE_APPLICATION_CREDENTIALS to a service account's key, or unset it and "
                f"set {INSTANCE}=1 for the node's instance identity."
            )
        found = self.settings | ({"allow_http": "true"} if self.is_plain_http else {})
        return found | {name: value for name, value in keys.items() if isinstance(value, str)}


def access_to(scheme: str) -> Access:
    """The access to "s3", "gs" or "az".

    Raises:
        ConfigError: there are no credentials; it says where they are looked for.
    """
    return {"s3": _amazon, "gs": _google, "az": _azure}[scheme]()


def _variables(**names: str) -> dict[str, str]:
    """For each setting the first of its variables, separated by spaces, that is set."""
    found = {key: next(filter(None, map(_variable, each.split())), "") for key, each in names.items()}
    return {key: value for key, value in found.items() if value}


def _variable(name: str) -> str:
    """A variable without the line break that `echo` or a Kubernetes Secret from a file leaves at its end.

    Raises:
        ConfigError: it cannot stand in an HTTP header, where the client would panic and print it.
    """
    value = os.environ.get(name, "").strip()
    is_header = name.endswith(("_ID", "_TOKEN", "_KEY", "_REGION")) and not name.startswith("GOOGLE_")
    if is_header and not (value.isascii() and value.isprintable()):
        raise ConfigError(
            f"{name} contains a line break or another character that is not printable ASCII: set it again."
        )
    return value


def _is_on(name: str) -> bool:
    return _variable(name).lower() in ("1", "true", "yes", "on")


def _amazon() -> Access:
    where = _variables(
        endpoint="AWS_ENDPOINT_URL_S3 AWS_ENDPOINT_URL AWS_ENDPOINT", region="AWS_REGION AWS_DEFAULT_REGION"
    )
    keys = _variables(
        access_key_id="AWS_ACCESS_KEY_ID",
        secret_access_key="AWS_SECRET_ACCESS_KEY",
        token="AWS_SESSION_TOKEN",
    )
    usual = {"region": "us-east-1"}  # without any, deltalake asks the metadata address for it
    if _is_on("AWS_SKIP_SIGNATURE"):
        return Access(usual | _amazon_location(where) | {"skip_signature": "true"})
    if keys.keys() >= {"access_key_id", "secret_access_key"}:
        return Access(usual | _amazon_location(where) | keys)
    provider = _amazon_profile()
    return Access(usual | _amazon_location(where), provider)


def _amazon_location(given: dict[str, str]) -> dict[str, str]:
    """Region and endpoint as the `aws` command finds them: the variables, else the profile and its `services`."""
    file = Path(os.environ.get("AWS_CONFIG_FILE") or "~/.aws/config").expanduser()
    if given.keys() >= {"region", "endpoint"} or not file.is_file():
        return given
    try:
        import botocore.exceptions
        import botocore.session
    except ImportError:
        raise MissingPackageError.of("botocore", f"S3 with {file}", "buckets") from None
    try:
        session = botocore.session.Session()
        profile, services = session.get_scoped_config(), session.full_config.get("services", {})
    except botocore.exceptions.BotoCoreError as error:
        raise ConfigError(f"The settings for s3:// cannot be used: {error}") from None
    if "services" in profile and profile["services"] not in services:
        raise ConfigError(f"{file} has no section [services {profile['services']}], which the profile names.")
    own = services.get(profile.get("services"), {}).get("s3") or {}
    endpoint = own.get("endpoint_url") or profile.get("endpoint_url")
    ignored = _variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") or profile.get(
        "ignore_configured_endpoint_urls", ""
    )
    found = {"region": profile.get("region"), "endpoint": None if ignored.lower() == "true" else endpoint}
    return {key: value for key, value in found.items() if value} | given


def _amazon_profile() -> Callable[[], Any]:
    """Credentials as the `aws` command finds them: profiles, single sign-on, a pod's role."""
    try:
        import botocore.exceptions
        import botocore.session
        from obstore.auth.boto3 import Boto3CredentialProvider
    except ImportError:
        raise MissingPackageError.of("boto3", "S3 without AWS_ACCESS_KEY_ID", "buckets") from None
    try:
        session = botocore.session.Session()
        if not _is_on(INSTANCE):
            session.get_component("credential_provider").remove("iam-role")
        credentials = session.get_credentials()
        if credentials is not None:
            credentials.get_frozen_credentials()  # a login that has expired says so now
    except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as error:
        raise ConfigError(f"The credentials for s3:// cannot be used: {error}") from None
    if credentials is None:
        raise ConfigError(
            "There are no credentials for s3://. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; for "
            f"a public bucket AWS_SKIP_SIGNATURE=true. {_ELSE}"
        )
    # botocore's keys are good for 10 minutes at least; obstore would keep them for 30.
    return Boto3CredentialProvider(session, ttl=timedelta(minutes=10))


def _google() -> Access:
    where = _variables(base_url="GOOGLE_BASE_URL")
    if _is_on("GOOGLE_SKIP_SIGNATURE"):
        return Access(where | {"skip_signature": "true"})
    keys = _variables(
        service_account="GOOGLE_SERVICE_ACCOUNT GOOGLE_SERVICE_ACCOUNT_PATH",
        service_account_key="GOOGLE_SERVICE_ACCOUNT_KEY",
        application_credentials="GOOGLE_APPLICATION_CREDENTIALS",
    )
    login = Path("~/.config/gcloud/application_default_credentials.json").expanduser()
    if not keys and login.is_file():
        keys = {"application_credentials": str(login)}
    if not keys and not _is_on(INSTANCE):
        raise ConfigError(
            "There are no credentials for gs://. Run `gcloud auth application-default login`, or set "
            f"GOOGLE_APPLICATION_CREDENTIALS. {_ELSE}"
        )
    if keys.keys() == {"application_credentials"} and (
        provider := federated_provider(keys["application_credentials"])
    ):
        return Access(where, provider)
    return Access(where | keys)


_CONNECTION = {
    "AccountName": "account_name",
    "AccountKey": "account_key",
    "SharedAccessSignature": "sas_key",
    "BlobEndpoint": "endpoint",
}
_AZURE_ENOUGH = (
    {"account_key"},
    {"sas_key"},
    {"use_azure_cli"},
    {"client_id", "tenant_id", "client_secret"},
    {"client_id", "tenant_id", "federated_token_file"},
)


def _azure_location(found: dict[str, str], connection: dict[str, str]) -> dict[str, str]:
    """The account that an endpoint names, or the endpoint of an account in another Azure cloud."""
    if "endpoint" in found:
        url = urlsplit(found["endpoint"])
        # An emulator has the account in the path, Azure in the host name.
        account = url.path.strip("/").partition("/")[0] or (url.hostname or "").partition(".")[0]
        return {"account_name": account} if account else {}
    if "account_name" in found and "endpointsuffix" in connection:
        protocol = connection.get("defaultendpointsprotocol", "https")
        return {"endpoint": f"{protocol}://{found['account_name']}.blob.{connection['endpointsuffix']}"}
    return {}


def _azure() -> Access:
    parts = (
        part.partition("=") for part in _variable("AZURE_STORAGE_CONNECTION_STRING").strip("\"'").split(";")
    )
    connection = {name.strip().lower(): value.strip() for name, _, value in parts if value.strip()}
    found = {key: connection[name.lower()] for name, key in _CONNECTION.items() if name.lower() in connection}
    found |= _variables(
        account_name="AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_ACCOUNT",
        account_key="AZURE_STORAGE_ACCOUNT_KEY AZURE_STORAGE_KEY",
        sas_key="AZURE_STORAGE_SAS_KEY AZURE_STORAGE_SAS_TOKEN",
        endpoint="AZURE_STORAGE_ENDPOINT",
        client_id="AZURE_CLIENT_ID",
        tenant_id="AZURE_TENANT_ID",
        client_secret="AZURE_CLIENT_SECRET",
        federated_token_file="AZURE_FEDERATED_TOKEN_FILE",
    )
    found |= {"use_azure_cli": "true"} if _is_on("AZURE_USE_AZURE_CLI") else {}
    found = _azure_location(found, connection) | found
    if "account_name" not in found or not (
        _is_on(INSTANCE) or any(map(set(found).issuperset, _AZURE_ENOUGH))
    ):
        raise ConfigError(
            "There are no credentials for az://. Set AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT_NAME "
            f"with AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN or AZURE_USE_AZURE_CLI=true. {_ELSE}"
        )
    return Access(found)
