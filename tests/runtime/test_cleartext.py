"""No client sends a token to another host unencrypted. Every transport here is a stand-in."""

import sys
from types import SimpleNamespace

import pytest
import requests

from rayflow.cluster import job_server
from rayflow.cluster.job_server import JobServer
from rayflow.cluster.submit import SubmitOptions, _environment
from rayflow.errors import ConfigError, JobError
from rayflow.notifications import transports
from rayflow.notifications.options import ServerOptions
from rayflow.runtime.cleartext import TRUSTED_HOSTS, cleartext_objection
from rayflow.runtime.http_client import HttpClient, HttpOptions
from rayflow.tracking.mlflow import Mlflow

URL = "http://head.invalid:8265"
REFUSAL = f"reach head.invalid unencrypted.*{TRUSTED_HOSTS}=head.invalid"


@pytest.fixture(autouse=True)
def connections(monkeypatch):
    """The addresses for which Ray's client was made."""
    made = []
    for name in (TRUSTED_HOSTS, "HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("RAY_AUTH_MODE", "token")
    monkeypatch.setenv("RAY_AUTH_TOKEN", "a-token-of-these-tests")
    monkeypatch.setattr(job_server, "_client", made.append)
    monkeypatch.setattr(requests.Session, "send", lambda *_, **__: pytest.fail("a request was sent"))
    return made


@pytest.mark.parametrize(
    ("url", "trusted", "is_allowed"),
    [
        ("https://head.invalid", "", True),
        ("http://127.0.0.1:8265", "", True),
        ("http://LOCALHOST", "", True),
        ("http://[::1]:8265", "", True),
        (URL, "", False),
        ("HTTP://head.invalid", "", False),
        ("http://localhost.invalid", "", False),
        ("http://localhost@head.invalid", "", False),
        ("http://[2001:db8::1]:8265", "", False),
        (URL, "other.invalid, Head.invalid", True),
        (URL, "invalid,head", False),
    ],
)
def test_a_token_needs_tls_this_machine_or_a_trusted_host(url, trusted, is_allowed, monkeypatch):
    monkeypatch.setenv(TRUSTED_HOSTS, trusted)
    assert (cleartext_objection(url) == "") is is_allowed


def test_a_proxy_counts_as_a_host(monkeypatch):
    monkeypatch.setenv("http_proxy", "me:password@proxy.invalid:3128")
    assert "reach proxy.invalid unencrypted" in cleartext_objection("http://127.0.0.1:8265")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    assert cleartext_objection("http://127.0.0.1:8265") == ""


def test_the_job_server_is_not_contacted_until_its_host_is_trusted(connections, monkeypatch):
    monkeypatch.setenv("RAY_API_SERVER_ADDRESS", URL)
    for address in (URL, "head.invalid:8265", None):
        with pytest.raises(JobError, match=REFUSAL):
            JobServer(address)
    assert connections == []
    monkeypatch.setenv(TRUSTED_HOSTS, "head.invalid")
    JobServer(URL)
    assert connections == [URL] and _environment(SubmitOptions())[TRUSTED_HOSTS] == "head.invalid"


def test_a_cluster_without_a_token_takes_plain_http(connections, monkeypatch):
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    JobServer(URL)
    assert connections == [URL]


def test_a_model_server_gets_no_token():
    HttpClient(HttpOptions(kind="http", url=URL), "judge").setup()
    with pytest.raises(ConfigError, match=REFUSAL):
        HttpClient(HttpOptions(kind="http", url=URL, token_env="RAY_AUTH_TOKEN"), "judge").setup()


@pytest.mark.parametrize(
    ("url", "token_env"), [(URL, "RAY_AUTH_TOKEN"), ("http://me:word@head.invalid", None)]
)
def test_a_webhook_gets_no_token(url, token_env, monkeypatch):
    monkeypatch.setenv("HOOK_URL", url)
    with pytest.raises(transports.DeliveryError, match=REFUSAL):
        transports.request(ServerOptions(url_env="HOOK_URL", token_env=token_env), "POST", "", b"", "", 1)


def test_mlflow_gets_no_token(monkeypatch):
    mlflow = SimpleNamespace(get_tracking_uri=lambda: URL, MlflowClient=lambda uri: None)
    monkeypatch.setitem(sys.modules, "mlflow", mlflow)
    Mlflow(Mlflow.Config()).check()
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "a-token-of-these-tests")
    with pytest.raises(ConfigError, match=REFUSAL):
        Mlflow(Mlflow.Config()).check()
