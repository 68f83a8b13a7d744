"""Reports and the viewer in a browser show what a job has stored. Training is real, and responses are scripted."""

from __future__ import annotations

import json
import re
import shutil

import numpy as np
import pytest

import rayflow
from rayflow.core.formatting import duration
from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine
from rayflow.errors import StageError
from rayflow.pipeline.run_dir import locked
from rayflow.report.rounds import write_rounds_report
from rayflow.rounds.history import read_history
from rayflow.runtime.threads import event_loop_hidden
from rayflow.training.dataset import GroupFile
from tests.viewer.test_browser import browser, expect, visit  # noqa: F401
from tests.workflows.refresh.test_recovery import Daily

pytestmark = [pytest.mark.browser, pytest.mark.long]


class Scripted(FakeEngine):
    """Every trained model gains the same. The margin between a prompt's candidates grows with its number."""

    is_down = staticmethod(lambda: False)

    async def generate(self, prompt_token_ids, sampling, seed):
        if self.is_down():
            raise ValueError("the engine is down")
        number = int(re.findall(r"\d+", self.tokenizer.decode(prompt_token_ids))[-1])
        gain = 500 * ("-train" in self._model)
        texts = tuple(
            f"ticket scores {gain + number * index}" for index in range(1, sampling.num_candidates + 1)
        )
        ids = tuple(np.array(self.tokenizer.encode(text), np.int32) for text in texts)
        return Generation(texts, ids, np.zeros(len(texts), np.float32), ("stop",) * len(texts))


def reward(prompt, response):
    return float((re.findall(r"\d+", response) or [0])[-1]) / 1000


@pytest.fixture(scope="module")
def jobs(tmp_path_factory, tiny_model):
    """`failed` has stopped in its third round, and `finished` is the same job after it has resumed."""
    root = tmp_path_factory.mktemp("rounds")
    for part, numbers in (
        ("train", range(1, 121)),
        ("validation", range(200, 212)),
        ("evaluation", range(300, 312)),
    ):
        (root / f"{part}.jsonl").write_text("\n".join(json.dumps({"prompt": f"ticket {i}"}) for i in numbers))
    settings = {
        "name": "finished",
        "runs_dir": str(root / "runs"),
        "model": tiny_model,
        "prompts": {part: {"path": f"{root}/{part}.jsonl"} for part in ("train", "validation", "evaluation")},
        "sample": {"engine": {"kind": f"{__name__}:Scripted"}, "num_candidates": 2, "max_tokens": 16},
        "reward": {"kind": "rule", "function": f"{__name__}:reward", "in_process": True},
        "train": {"loss": "margin_dpo_nll", "batch_size": 20, "precision": "float32", "learning_rate": 1e-5},
        "evaluate": {"num_samples": 1, "temperature": 0, "drift": None},
        "rounds": {"num": 3, "prompts_per_round": 40},
        "compute": {"runner": "local", "shard_size": 64},
    }
    with pytest.MonkeyPatch.context() as patch, pytest.raises(StageError, match="the engine is down"):
        patch.setattr(Scripted, "is_down", (root / "runs/finished/round-3").exists)
        rayflow.run(settings, quiet=True)
    shutil.copytree(root / "runs/finished", root / "runs/failed")
    rayflow.run(settings, quiet=True)
    return root / "runs"


@pytest.fixture
def page(jobs, serve, visit):  # noqa: F811
    return visit(serve(jobs))


def row(page, name):
    return page.locator("tbody tr", has=page.locator("th", has_text=name))


def test_only_the_trained_pairs_look_trained(page, jobs):
    groups = GroupFile(next(jobs.glob("finished/round-2/*-train/groups.arrow")))
    page.goto("/finished/round-2/?limit=40")
    expect(page.locator(".headline")).to_have_text("Trained on 20 of 40 prompts, with 20 pairs")
    unmarked = page.locator("article").filter(has_not_text="not trained")
    assert page.locator("article").count() == 40
    assert unmarked.evaluate_all("all => all.map(each => each.dataset.id)") == [
        groups[index].prompt_id for index in range(len(groups))
    ]
    page.click("text=Report")
    expect(page.locator("#selection")).to_contain_text("Training used 20 of 40 pairs.")


def test_a_rounds_report_has_the_time_and_the_judgement_of_its_job(page, jobs):
    page.goto("/finished/")
    page.click("text=Report")
    seconds = duration(read_history(jobs / "finished").results[2].seconds)
    expect(row(page, "round-2")).to_contain_text(f"{seconds}No gain.")
    row(page, "round-2").locator("a").click()
    expect(page.locator(".lead")).to_have_text("Round 2: No gain.")
    expect(page.locator(".card", has_text="Wall time").locator(".value")).to_have_text(seconds)
    expect(page.locator("#cost tfoot")).to_contain_text(seconds)
    expect(row(page, "eval-sample-sft")).to_contain_text("reused")
    expect(row(page, "eval-sample-policy")).not_to_contain_text("reused")
    expect(page.locator("#evaluation thead").first).to_contain_text("starting model")
    assert "SFT model" not in page.inner_text("body")
    page.go_back()
    page.click("text=Its own report")
    expect(page.locator(".lead")).to_contain_text("Round 1: Best so far. The trained model is better")


def test_the_result_is_marked_and_a_link_to_another_round_finds_its_prompt(page):
    page.goto("/finished/")
    expect(page.locator("tr:has(.tag.current) a")).to_have_text(["round-1"])
    expect(row(page, "round-3")).to_contain_text("No gain.")
    page.goto("/finished/round-2/?full=1")
    expect(page.locator(".chip", has_text="result")).to_have_text("round-1 · result")
    assert page.locator("text=In round-").count() == 0
    page.goto("/finished/round-2/?tab=validation&full=1")
    prompt = page.get_attribute("article", "data-id")
    page.click("text=In round-1")
    expect(page.locator("h1")).to_have_text("round-1")
    expect(page.locator("article")).to_have_attribute("data-id", prompt)


def test_a_failed_job_shows_its_result_so_far_and_the_failure(page):
    page.goto("/failed/")
    expect(page.locator("#state")).to_have_text("stopped")
    expect(page.locator("tr:has(.tag.current) a")).to_have_text(["round-1"])
    row(page, "round-3").locator("a").click()
    expect(page.locator(".failure").first).to_contain_text("the engine is down")
    assert page.locator("text=not trained").count() == 0
    page.goto("/failed/round-2/?tab=held-out")
    page.click(".chip:text('round-3')")
    expect(page.locator("h1")).to_have_text("round-3")
    page.goto("/failed/report.html")
    expect(page.locator(".lead")).to_contain_text("The job is not finished.")
    expect(row(page, "round-3")).to_contain_text("Unfinished.")


def test_the_report_of_a_running_job_reloads_itself(jobs, tmp_path, serve, visit):  # noqa: F811
    job = shutil.copytree(jobs / "failed", tmp_path / "running")
    with locked(job):
        report, _ = write_rounds_report(job)
        page = visit(serve(job))
        expect(page.locator("#state")).to_have_text("running")
        report.write_text(report.read_text().replace('content="60"', 'content="1"'))
        page.click("text=Report")
        expect(page.locator(".lead")).to_contain_text("Round 3 is running.")
    write_rounds_report(job)
    expect(page.locator(".lead")).to_contain_text("The job is not finished.")


def test_a_table_links_only_to_what_is_stored(tmp_path, serve, visit):  # noqa: F811
    daily = Daily(tmp_path)
    with event_loop_hidden():  # the browser's
        daily.night(0, "abcd")
        daily.night(1, "ef")
        assert daily.night(2, "g", "refresh.gate.min_rows=99").status == "held_back"
    page = visit(serve(daily.root.root))
    expect(page.locator(".notice")).to_contain_text("The newest version, 3, is held back.")
    page.goto("/?show=new&full=1")
    assert page.locator("article").count() == 1 and page.locator("text=In version").count() == 0
    page.goto("/?n=6&full=1")
    prompt = page.get_attribute("article", "data-id")
    page.click("text=In version 1")
    page.wait_for_url(re.compile("version=1"))
    expect(page.locator("article")).to_have_attribute("data-id", prompt)
    page.click("text=Report")
    expect(page.locator(".lead")).to_contain_text("Readers stay with version 2.")
    page.goto("/attempts/2026-11-01-1/report.html")
    expect(page.locator(".lead")).to_contain_text("Version 1 with 4 prompts")
