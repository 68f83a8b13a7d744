"""Redaction of secrets in messages, exceptions and standard streams.

A secret is recognized by its value (an environment variable, also URL-encoded, escaped or truncated) or by its syntax
(a URL's password, an Authorization header, a provider's key prefix). Every `RayflowError` is redacted when it is
created, so this module imports nothing from the package.

A variable counts if it is named like a secret, by `token_env` or by `--env`, as does a password or key inside a
variable's URL or connection string. A value under 12 characters is recognized only if it has at least 6, and both
letters and other characters. Syntax is not matched on standard output. The output of C code and subprocesses is
redacted for reward functions in a child process, and in a run's log files within about ten seconds, but not where it
goes straight to the terminal.
"""

from __future__ import annotations

import base64
import html
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from typing import Any
from urllib.parse import quote, quote_plus, unquote

HIDDEN = "***"
MIN_LENGTH = 12
"""From this length on, a value is unlikely to occur in a text by chance."""
_MIN_MIXED_LENGTH = 6
"""The same for a password that mixes letters with other characters."""

_KEY = re.compile(
    r"(?:^|[_\-.])"
    r"(?:(?:api|access|secret|private)[_-]?key|token|secret|passwd|password|pwd|credentials?|signature|sig|auth)$",
    re.IGNORECASE,
)
_OF_A_TOKENIZER = re.compile(
    r"(?:^|[_\-.])(?:bos|eos|pad|unk|sep|cls|mask|stop|start|end|eot|eom|image|audio|video|special|separator)"
    r"[_\-.]?token$",
    re.IGNORECASE,
)
"""Tokens that a model reads and writes."""
_SECRET_VARIABLE = re.compile(
    r"(?:KEYS?|TOKENS?|SECRETS?|PASSWORD|PASSPHRASE|CONNECTION_STRING|(?:^|_)(?:PAT|PASS|JWT|BEARER|COOKIE|AUTHORIZATION))$",
    re.IGNORECASE,
)
_QUALIFIED_VARIABLE = re.compile(r"(?:^|_)(?:API_?KEY|KEY|TOKEN|SECRET|PASSWORD)(?:_|\d)", re.IGNORECASE)
"""Such as OPENAI_API_KEY_2 or TOKEN_PROD."""
_METADATA_VARIABLE = re.compile(
    r"_(?:FILE|PATH|DIR|URL|URI|ENDPOINT|ID|NAME|ENV|MODE|TYPE|EXPIRATION)$", re.IGNORECASE
)
_KEY_FILE = re.compile(r"\S+\.(?:jsonl?|parquet|csv|pem|txt|ya?ml|key|p12)")
_MEMBER = re.compile(r"(?:^|[;?&])(\w*(?:key|signature|sig|password|pwd|token))=([^;&]+)", re.IGNORECASE)
"""A secret inside a connection string or a query."""
_URL_PASSWORD = re.compile(r"://[^/\s:@]*:([^/\s]+)@")

_OPAQUE = r"(?=[\w.+/=~-]*\d)[\w.+/=~-]{8,}"
_USER_INFO = re.compile(r"(?<![a-z0-9+])([a-z][a-z0-9+]*)://([^/\s'\"]+)@", re.IGNORECASE)
_AZURE_SCHEMES = frozenset({"az", "abfs", "abfss", "wasb", "wasbs"})
"""Their URLs have the container where others have a user name."""
_PARAMETER = re.compile(r"(?<=[?&])((?:amp;)?([\w.-]+)=)[^&\s'\"#)]+")
_ASSIGNMENT = re.compile(rf"(?<![\w-])(([\w-]+)\\?['\"]?\s?[:=]\s?b?\\?['\"]){_OPAQUE}")
_PREFIXED = re.compile(
    rf"(\bBearer |\bAuthorization\W{{1,6}}(?:Basic|Token) |\b(?:AccountKey|SharedAccessKey)=)"
    rf"(?:[\w.+/=~-]{{20,}}|{_OPAQUE})"
)
_PROVIDER_KEY = re.compile(
    r"(?<![\w-])(?:sk-(?=[\w-]*\d)[\w-]{20,}|(?:hf|gsk|gh[opsu])_[A-Za-z0-9]{30,}|github_pat_\w{30,}"
    r"|AIza[\w-]{35}|(?:nvapi|xox[abp])-[\w-]{24,})"
)
_WEBHOOK = re.compile(
    r"(hooks\.slack\.com/(?:services|workflows|triggers)/|discord(?:app)?\.com/api/webhooks/"
    r"|webhook\.office\.com/webhookb2/)[\w/@-]+"
)
"""Whoever knows the path of such a URL can post to it."""
_VARIABLE_WORD = re.compile(r"[^\s'\"]*\$[^\s'\"]*")
"""A word with a variable in it, such as https://host/?token=$TOKEN."""

_declared: set[str] = set()
_last_environment: list[tuple[dict[Any, Any], tuple[tuple[str, str], ...]]] = [({}, ())]


def declare_secret(variable: str) -> None:
    """Treat this environment variable as a secret in this process, whatever it is called."""
    _declared.add(variable)


def names_a_secret(key: str) -> bool:
    """Whether a setting is called like something that must not be stored."""
    return _KEY.search(key) is not None and _OF_A_TOKENIZER.search(key) is None


def is_secret_parameter(key: str) -> bool:
    """The same of a parameter of a URL, where a plain "key" is one too."""
    return names_a_secret(key) or key.lower() in ("key", "subscription-key")


def secrets_of_environment() -> dict[str, str]:
    """The variables of this process that are called like a secret, and long enough to be one."""
    return {
        name: value.strip()
        for name, value in _environment()
        if len(value.strip()) >= MIN_LENGTH and _is_secret(name, value.strip(), declared=False)
    }


def hide(text: str, *secrets: str) -> str:
    """`text` without these secrets, those of the environment, and whatever has the syntax of a credential."""
    for secret in secrets:
        for form in _forms(secret.strip()):
            text = text.replace(form, HIDDEN)
    text = _USER_INFO.sub(_without_user_info, hide_known(text))
    text = _WEBHOOK.sub(rf"\1{HIDDEN}", text)
    text = _PARAMETER.sub(lambda m: m[1] + HIDDEN if is_secret_parameter(m[2]) else m[0], text)
    text = _ASSIGNMENT.sub(lambda m: m[1] + HIDDEN if names_a_secret(m[2]) else m[0], text)
    return _PROVIDER_KEY.sub(HIDDEN, _PREFIXED.sub(rf"\1{HIDDEN}", text))


def command_holds_secret(word: str) -> bool:
    """Whether a command line, or one of its arguments, spells out a secret instead of naming a variable."""
    literal = _VARIABLE_WORD.sub("", word)
    return hide(literal) != literal


def hide_known(text: str) -> str:
    """`text` without the secrets of the environment. For output that may be data, where syntax proves nothing."""
    if len(text) < _MIN_MIXED_LENGTH:
        return text
    forms = _known_forms(_environment(), frozenset(_declared))
    for form in forms:
        text = text.replace(form, HIDDEN)
    long = [form for form in forms if len(form) > MIN_LENGTH]
    text = _without_prefixes(text, long)
    if ends := [form[::-1] for form in long if form[-MIN_LENGTH:] in text]:
        text = _without_prefixes(text[::-1], ends)[::-1]
    return text


def redact_exception(error: BaseException) -> None:
    """Redact an exception and its causes in place, for a traceback that someone else will print."""
    pending: list[BaseException | None] = [error]
    seen: set[int] = set()
    while pending:
        each = pending.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        with suppress(Exception):  # an exception class may override any of this
            _redact_fields(each)
        pending += [each.__cause__, each.__context__]
        pending += each.exceptions if isinstance(each, BaseExceptionGroup) else ()


def redact_streams() -> ExitStack:
    """Redact what Python code writes to standard output and error, until the result is closed.

    The streams' own `write` is replaced, because logging handlers and progress bars keep the stream objects.
    """
    restore = ExitStack()
    for stream in (sys.stderr, sys.__stderr__):
        _filter_writes(stream, hide, restore)
    for stream in (sys.stdout, sys.__stdout__):
        _filter_writes(stream, hide_known, restore)
    return restore


@contextmanager
def redacted_output() -> Iterator[None]:
    """Redact the standard streams during the block, and the exception that leaves it."""
    with redact_streams():
        try:
            yield
        except BaseException as error:
            redact_exception(error)
            raise


def _environment() -> tuple[tuple[str, str], ...]:
    # Every write and every dropped row gets here, and a Kubernetes pod may have thousands of variables.
    # CPython's undecoded copy shows much faster that none has changed.
    raw = vars(os.environ).get("_data") if isinstance(os.environ, os._Environ) else None
    if raw is None:
        return _decoded_environment()
    if (known := _last_environment[0])[0] != raw:
        known = _last_environment[0] = raw.copy(), _decoded_environment()
    return known[1]


def _decoded_environment() -> tuple[tuple[str, str], ...]:
    # Another thread may delete a variable between the two look-ups.
    return tuple((name, os.environ.get(name, "")) for name in os.environ)


def _is_secret(name: str, value: str, declared: bool) -> bool:
    if declared or names_a_secret(name):
        named = True
    elif _SECRET_VARIABLE.search(name):
        named = _OF_A_TOKENIZER.search(name) is None
    else:
        qualified = _QUALIFIED_VARIABLE.search(name) and not _METADATA_VARIABLE.search(name)
        named = bool(qualified) and _is_random(value)
    # PWD and GOOGLE_APPLICATION_CREDENTIALS hold paths, which error messages need.
    return named and name != "PWD" and not _KEY_FILE.fullmatch(value) and not os.path.exists(value)


def _is_random(text: str) -> bool:
    """Whether a text is more than a number or a few words."""
    has_letter = any(c.isalpha() for c in text)
    return has_letter and (any(c.isdigit() for c in text) or text not in (text.lower(), text.upper()))


@lru_cache(maxsize=4)
def _known_forms(environment: tuple[tuple[str, str], ...], declared: frozenset[str]) -> tuple[str, ...]:
    """Longest first, so that a secret that contains another one is replaced whole."""
    values: set[str] = set()
    for name, given in environment:
        value = given.strip()
        # The rest of a URL or a connection string is an address, which messages need.
        members = _URL_PASSWORD.findall(value)
        is_secret = _is_secret(name, value, name in declared)
        if is_secret or "://" in value:
            members += [member for _, member in _MEMBER.findall(value)]
        values.update(members, map(unquote, members))
        if is_secret and not members:
            values.add(value)
            parts = re.split(r"[\s,:\"]+", value)  # a list of keys, "user:key", the lines of a PEM file
            values.update(part for part in parts if len(part) >= MIN_LENGTH and _is_random(part))
    forms = {form for value in values if _is_distinctive(value) for form in _forms(value)}
    return tuple(sorted(forms, key=lambda form: (-len(form), form)))


def _is_distinctive(value: str) -> bool:
    if len(value) >= MIN_LENGTH:
        return True
    return len(value) >= _MIN_MIXED_LENGTH and not value.isalpha() and any(c.isalpha() for c in value)


def _forms(secret: str) -> list[str]:
    """The ways in which libraries write a value into a URL, a repr, JSON, HTML or a header."""
    raw = secret.encode(errors="replace")
    encoded = quote(raw, safe="")
    forms = {
        secret,
        encoded,
        quote(raw),
        quote_plus(raw),
        quote(raw, safe="!#$%&'()*+,/:;=?@[]~"),
        quote(encoded),
        repr(secret)[1:-1],
        repr(secret + '"')[1:-2],  # inside a text that has both kinds of quotes
        repr(repr(secret)[1:-1])[1:-1],
        repr(raw)[2:-1],
        json.dumps(secret)[1:-1],
        json.dumps(secret)[1:-1].replace("/", "\\/"),
        html.escape(secret),
    }
    if len(secret) >= MIN_LENGTH:
        forms.add(base64.b64encode(raw).decode())
    return sorted(forms - {""}, key=lambda form: (-len(form), form))


def _without_prefixes(text: str, forms: list[str]) -> str:
    """`text` without what truncation has left of the beginning of a secret, in the form that matches longest."""
    for form in forms:
        start = 0
        while (start := text.find(form[:MIN_LENGTH], start)) >= 0:
            found = max((os.path.commonprefix([text[start : start + len(f)], f]) for f in forms), key=len)
            if _is_random(found):
                text = text[:start] + HIDDEN + text[start + len(found) :]
            start += len(HIDDEN)
    return text


def _without_user_info(found: re.Match[str]) -> str:
    is_container = found[1].lower() in _AZURE_SCHEMES and ":" not in found[2]
    return found[0] if is_container else f"{found[1]}://{HIDDEN}@"


def _redact_fields(error: BaseException) -> None:
    def redacted(value: Any) -> Any:
        text = str(value)
        return value if (hidden := hide(text)) == text else hidden

    attributes = vars(error)
    if "__notes__" in attributes:
        error.__notes__ = [redacted(note) for note in error.__notes__]
    if hide(str(error)) == str(error):
        return
    error.args = tuple(map(redacted, error.args))
    if isinstance(error, SystemExit):
        error.code = redacted(error.code)
    if isinstance(error, OSError) and error.strerror is not None:
        error.strerror = redacted(error.strerror)
    if isinstance(error, OSError) and error.filename is not None:
        error.filename = redacted(error.filename)
    if hide(str(error)) != str(error):  # it builds its text from attributes, as CalledProcessError does
        attributes.update({name: redacted(value) for name, value in attributes.items()})


def _filter_writes(stream: Any, redact: Callable[[str], str], restore: ExitStack) -> None:
    try:
        attributes = vars(stream)
    except TypeError:  # None, where the process has no such stream
        return
    if "write" in attributes:
        return
    write = stream.write

    def redacting_write(text: Any) -> int:
        write(redact(text) if isinstance(text, str) else text)
        return len(text)

    attributes["write"] = redacting_write
    restore.callback(attributes.pop, "write", None)
