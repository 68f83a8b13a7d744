"""The figures of a classifier's report, from responses whose mistakes are known."""

import html
import json
import re

import numpy as np
import pytest

import rayflow
from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine

# The right label, the response, and its probability.
HELD_OUT = [
    *[("Billing", "Billing", 0.9)] * 4,
    ("Billing", "Login", 0.2),
    *[("Login", "Login", 0.8)] * 3,
    ("Parcel", "Parcel", 0.7),
    ("Parcel", "Pizza", 0.1),
]


@pytest.mark.long
def test_the_report_has_the_right_figures(tiny_model, tmp_path, monkeypatch):
    async def generate(engine, prompt_token_ids, sampling, seed):
        _, response, probability = HELD_OUT[
            int(re.search(r"\d+", engine.tokenizer.decode(prompt_token_ids))[0])
        ]
        return Generation((response,), (np.int32([5]),), np.float32([np.log(probability)]), ("stop",))

    monkeypatch.setattr(FakeEngine, "generate", generate)
    for split, rows in (("train", 3 * HELD_OUT), ("evaluation", HELD_OUT)):
        lines = (json.dumps({"prompt": f"{split} {i}", "target": row[0]}) for i, row in enumerate(rows))
        (tmp_path / f"{split}.jsonl").write_text("\n".join(lines))
    config = {
        "name": "labels",
        "runs_dir": str(tmp_path),
        "model": tiny_model,
        "source": "targets",
        "prompts": {split: {"path": str(tmp_path / f"{split}.jsonl")} for split in ("train", "evaluation")},
        "sample": {"engine": "fake", "max_tokens": 8},
        "reward": {"kind": "exact", "extraction": "whole"},
        "train": {"loss": "sft"},
        "evaluate": {"temperature": 0, "drift": None},
        "compute": {"runner": "local"},
    }
    page = rayflow.run(config, quiet=True).report.read_text()
    section = html.unescape(page.partition('<section id="answers">')[2].partition("</section>")[0])
    matrix, labels, confidence, wrong = (
        [re.findall(r"<t[hd][^>]*>(.*?)</t[hd]>", row) for row in body.split("</tr>")[:-1]]
        for body in re.findall(r"<tbody>(.*?)</tbody>", section, re.DOTALL)
    )
    assert "Accuracy is 80.0%. Always giving the commonest label would reach 50.0%." in section
    # The mean of 8/9, 6/7 and 2/3.
    assert 'Macro-F1: 80.4% over 3 labels. The lowest recall is 50%, for "Parcel".' in section
    assert matrix == [["Billing", "4", "1", "", ""], ["Login", "", "3", "", ""], ["Parcel", "", "", "1", "1"]]
    assert sorted(labels) == [
        ["Billing", "5", "80.0%", "100.0%", "88.9%"],
        ["Login", "3", "100.0%", "75.0%", "85.7%"],
        ["Parcel", "2", "50.0%", "100.0%", "66.7%"],
    ]
    assert [row[-3:] for row in confidence] == [["100%", "89%", "80%"], ["0.7", "0.2", "0.1"]]
    assert sorted(wrong) == [
        ["evaluation 4", "Billing", "Login", "0.00"],
        ["evaluation 9", "Parcel", "Pizza", "0.00"],
    ]
