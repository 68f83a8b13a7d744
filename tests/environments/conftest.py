import json
from pathlib import Path

import pytest

from tests.conftest import build_tiny_model
from tests.environments.scripted import TEMPLATES


@pytest.fixture(scope="session")
def tool_model(tmp_path_factory):
    """`tiny_model` with Qwen2.5's chat template, and room for the tools' definitions."""
    build_tiny_model(folder := tmp_path_factory.mktemp("models") / "agent")
    (folder / "chat_template.jinja").write_text((TEMPLATES / "qwen2_5.jinja").read_text())
    config = Path(folder, "config.json")
    config.write_text(json.dumps(json.loads(config.read_text()) | {"max_position_embeddings": 4096}))
    return str(folder)
