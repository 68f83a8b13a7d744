from tests.stored.conftest import user  # noqa: F401
