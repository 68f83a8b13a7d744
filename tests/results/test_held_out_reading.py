"""A test file is used whole, and is read as the training prompts were."""

from pathlib import Path

import pytest

import rayflow
from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.pipeline.plan import committed_stage
from rayflow.pipeline.stages.base import read_rows
from rayflow.results.held_out_reading import read_like
from tests.rounds.scripted import scripted_job, write_tickets

TEMPLATE = {"prompt_template": "ticket {Number}", "target_column": "Team"}


def write_table(path, numbers, columns="Number,Team"):
    Path(path).write_text(f"{columns}\n" + "".join(f"{number},Billing\n" for number in numbers))
    return {"path": str(path)}


def texts(root, stage):
    artifact = committed_stage(root, stage)
    return [
        row.question for index in range(artifact.num_shards) for row in read_rows([artifact], index, Prompt)
    ]


def test_only_settings_that_can_read_the_file_are_taken(tmp_path):
    train = PromptSource(path="train.csv", hash_range=(0, 0.8), limit=5, **TEMPLATE)

    def taken(source):
        return read_like(PromptSource(**source), train).model_dump(
            exclude_defaults=True, exclude={"path", "layout"}
        )

    assert taken(write_table(tmp_path / "a.csv", [1])) == TEMPLATE
    assert taken(write_table(tmp_path / "b.csv", [1], "Number,Other")) == {
        "prompt_template": "ticket {Number}"
    }
    assert taken(write_tickets(tmp_path / "c.jsonl", [1])) == {}
    own = write_table(tmp_path / "d.csv", [1]) | {"prompt_template": "{Number}?"}
    assert taken(own) == TEMPLATE | {"prompt_template": "{Number}?"}


@pytest.mark.long
@pytest.mark.parametrize("held_out", ["fraction", "file", "none"])
def test_a_test_file_is_used_whole_and_gets_the_training_template(tmp_path, tiny_model, held_out):
    settings = scripted_job(tmp_path, tiny_model, 0.5) | {"rounds": {}}
    settings["prompts"] = {"train": write_table(tmp_path / "train.csv", range(20)) | TEMPLATE}
    settings["prompts"] |= {
        "fraction": {"evaluation_fraction": 0.3},
        "file": {"evaluation": write_table(tmp_path / "small.csv", range(50, 60)) | {"limit": 5}},
        "none": {},
    }[held_out]
    run = rayflow.run(settings, quiet=True)
    if held_out == "file":
        assert texts(run.folder, "eval-prompts") == [f"ticket {number}" for number in range(50, 55)]
    path, wanted = write_table(tmp_path / "test.csv", range(100, 200))["path"], range(100, 200)
    for _ in range(2):  # the second call resumes
        evaluation = rayflow.evaluate(run, {"prompts.path": path}, quiet=True)
    assert texts(evaluation.folder, "prompts") == [f"ticket {number}" for number in wanted]
    force = [] if held_out == "none" else ["eval-prompts"]
    rayflow.run(run, {"prompts.evaluation.path": path}, force=force, quiet=True)
    assert texts(run.folder, "eval-prompts") == [f"ticket {number}" for number in wanted]
