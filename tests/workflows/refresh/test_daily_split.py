"""`evaluation_fraction` with a file for each day."""

import pytest

from rayflow.workflows.refresh.days import config_of_day
from tests.sources.test_holdout import usable
from tests.workflows.refresh.conftest import DAYS


@pytest.mark.long
def test_each_day_is_split_and_an_empty_day_takes_the_last_held_out_prompts(nightly):
    path = f"prompts.train.path={nightly.folder}/day-{{date}}.jsonl"
    settings = (path, "prompts.evaluation_fraction=0.3", "refresh.missing=keep")
    held_out = []
    for day, names in zip(DAYS, (range(20), range(10, 30), ()), strict=False):
        nightly.prompts = nightly.folder / f"day-{day}.jsonl"
        nightly.write(names)
        assert nightly.run(day, *settings) == 0
        source = config_of_day(nightly.config(*settings), day).prompts.evaluation
        held_out.append({row.prompt_id for row in usable(source)})
    trained, unseen = {row["prompt_id"] for row in nightly.rows()}, set().union(*held_out)
    assert held_out[0] != held_out[1] == held_out[2]
    assert not trained & unseen and len(trained | unseen) == 30
