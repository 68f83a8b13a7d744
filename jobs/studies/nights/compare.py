"""The models of the study on test prompts that no gate saw. Writes responses.jsonl and results.json."""

from __future__ import annotations

import asyncio
import json
import runpy
from pathlib import Path
from typing import Any

import numpy as np
from tasks import Rows, Task

from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.core.rows import Prompt, cut_short
from rayflow.models.chat.template import prompt_token_ids
from rayflow.rewards.base import close_reward, scores_of
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder

_STUDIES = Path(__file__).parents[1]


async def responses_of(config: RunConfig, model: str, rows: Rows) -> Rows:
    """For each prompt, the greedy response and its reward."""
    engine, reward = build("engine", config.sample.engine), build("reward", config.rewards[0])
    greedy = config.sample.drawing(1).model_copy(update={"temperature": 0.0})

    async def respond(number: int, row: dict[str, Any]) -> dict[str, Any]:
        prompt = Prompt(prompt_id=str(number), prompt=row["prompt"], messages=(), target=None)
        made = await engine.generate(prompt_token_ids(engine.tokenizer, prompt, config.chat), greedy, number)
        (score,) = scores_of(reward, prompt, made.responses, cut_short(made.finish_reasons))
        return {"prompt": number, "response": made.responses[0], "reward": float(score)}

    engine.setup(model)
    reward.setup()
    try:
        return await asyncio.gather(*(respond(*each) for each in enumerate(rows)))
    finally:
        engine.close()
        close_reward(reward)


def measured(config: RunConfig, name: str, model: str, task: Task, text: Path) -> dict[str, Any]:
    if not (path := Path(f"test-{name}.json")).exists():
        perplexity = runpy.run_path(str(_STUDIES / "ifeval" / "perplexity.py"))["perplexity"]
        rows = asyncio.run(responses_of(config, model, task.test))
        path.write_text(json.dumps({"rows": rows, "perplexity": perplexity(model, text.read_text(), 8)}))
    return json.loads(path.read_text())


def measures_of(task: Task, rows: Rows) -> dict[str, list[float]]:
    """One value for each prompt. Only the reward trains and gates."""
    values = {"reward": [row["reward"] for row in rows]}
    pairs = [(row["response"], test) for row, test in zip(rows, task.test, strict=True)]
    values["words"] = [len(text.split()) for text, _ in pairs]
    webnlg = runpy.run_path(str(_STUDIES / "webnlg" / "measures.py"))
    values["chrf"] = [webnlg["chrf"](text, test["references"]) for text, test in pairs]
    for name in ("all_entities", "invents"):
        values[name] = [webnlg[name](text, test["triples"], test["references"]) for text, test in pairs]
    for name, is_new in (("chrf of old categories", False), ("chrf of new categories", True)):
        values[name] = [
            each for each, test in zip(values["chrf"], task.test, strict=True) if ("seen" in test) == is_new
        ]
    return values


def difference(first: list[float], second: list[float]) -> list[float]:
    """The mean, and its 95% bootstrap interval over prompts."""
    gains = np.subtract(first, second)
    means = np.random.default_rng(0).choice(gains, (10_000, len(gains))).mean(axis=1)
    return np.round([gains.mean(), *np.quantile(means, [0.025, 0.975])], 3).tolist()


def nights() -> Rows:
    rows = []
    for entry in history.entries(RefreshFolder(Path("runs/nightly"))):
        rows.append({"date": entry.date, "status": entry.status, "health": entry.health})
        if (model := entry.model) and (training := model.training):
            rows[-1] |= {"win_rate": model.win_rate, "drift": model.drift}
            rows[-1] |= {
                key: getattr(training, key) for key in ("num_rows", "tokens", "learning_rate", "stay_close")
            }
    return rows


def compare(task: Task, text: Path) -> None:
    config = load_config("run.yaml")
    served = {f"night-{each}": Path(f"days/2026-11-{each:02d}.done").read_text() for each in (3, 10)}
    models = {"model-0": config.model, **served}
    results = {name: measured(config, name, model, task, text) for name, model in models.items()}
    values = {name: measures_of(task, each["rows"]) for name, each in results.items()}
    summary = {
        "means": {
            name: {key: round(float(np.mean(each)), 3) for key, each in own.items()}
            for name, own in values.items()
        },
        "perplexity": {name: round(each["perplexity"], 2) for name, each in results.items()},
        "night-10 minus": {
            name: {key: difference(values["night-10"][key], each) for key, each in values[name].items()}
            for name in ("night-3", "model-0")
        },
        "nights": nights(),
    }
    lines = (
        json.dumps({"model": name, **row}) + "\n" for name, each in results.items() for row in each["rows"]
    )
    Path("responses.jsonl").write_text("".join(lines))
    Path("results.json").write_text(json.dumps(summary, indent=1) + "\n")
    print(Path("results.json").read_text())
