"""The viewer on what today's pipeline stores: a mixture of data, several samplers, and a judge."""

from __future__ import annotations

import json
import re

import rayflow
from tests.viewer.conftest import text_of


def test_sources_origins_and_criteria_of_a_run(tmp_path, serve):
    for name, count in (("first", 70), ("second", 1), ("third", 9)):
        rows = (json.dumps({"prompt": f"{name} {number}"}) + "\n" for number in range(count))
        (tmp_path / f"{name}.jsonl").write_text("".join(rows))
    mix = [{"path": str(tmp_path / f"{name}.jsonl")} for name in ("first", "second", "third")]
    engine = {"kind": "fake"}
    settings = {
        "name": "real",
        "runs_dir": str(tmp_path),
        "model": "fake",
        "prompts": {"train": {"mix": [mix[0], mix[1] | {"task": "rare"}, mix[2]]}},
        "sample": {
            "engine": engine,
            "num_candidates": 2,
            "max_tokens": 12,
            "sources": [{"name": "policy"}, {"name": "hot", "temperature": 1.5}],
        },
        "reward": {"kind": "judge", "judge": {"kind": "engine", "model": "fake", "engine": engine}},
        "select": {"kind": "all"},
        "compute": {"runner": "local", "shard_size": 10},
    }
    site = serve(rayflow.run(settings, until="select", quiet=True).folder)
    menu = re.search(r'<select name="source".*?</select>', site.get("/"))[0]
    assert text_of(menu) == "All sources first rare third"
    assert len(site.ids("/?source=rare")) == 1
    text = text_of(site.get("/?source=rare&full=1"))
    assert "second 0" in text and "4 candidates" in text and "Label mass rating" in text
    assert len(re.findall(r"#\d [^#]*(#\d[^#]*)?\bhot\b", text)) == 2


def test_given_episodes_with_the_datas_rewards(tmp_path, tiny_model, serve):
    def episode(answer, reward):
        texts = ("write a review", "which play", "the film", answer)
        turns = [{"role": ("user", "assistant")[i % 2], "content": text} for i, text in enumerate(texts)]
        return json.dumps({"messages": turns, "reward": reward}) + "\n"

    (path := tmp_path / "log.jsonl").write_text(episode("a joy", 1) + episode("dull", 0))
    settings = {
        "name": "logs",
        "runs_dir": str(tmp_path),
        "model": tiny_model,
        "source": "given",
        "prompts": {"train": {"path": str(path)}},
        "compute": {"runner": "local"},
    }
    text = text_of(serve(rayflow.run(settings, until="select", quiet=True).folder).get("/?full=1"))
    assert "2 candidates" in text and "1 right" in text
    assert text.index("which play") < text.index("a joy") < text.index("dull")
