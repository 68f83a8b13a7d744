"""Fixtures that these tests share with others."""

from tests.pipeline.conftest import config, prompt_file, settings  # noqa: F401
