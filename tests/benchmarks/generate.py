"""`rayflow generate` beside Ray Data LLM, from a CSV file to the responses. Both start Ray."""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from rayflow.engines.vllm import VllmEngine
from rayflow.models.resolve import DEMONSTRATION_ID, fetched
from rayflow.models.vllm.settings import prepare_environment, use_all_cores
from rayflow.pipeline.runners.ray.cloud_metadata import without_metadata_queries
from tests.benchmarks.tables import _rows

MAX_TOKENS, CONTEXT = 16, 512


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("table", type=Path, help="a CSV file with the column `text`")
    parser.add_argument("--model", default=DEMONSTRATION_ID)
    parser.add_argument("--template", default="What does the customer want? {text}")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    table, template = str(arguments.table.absolute()), arguments.template
    settings = {
        "prompts.prompt_template": template,
        "sample.max_tokens": MAX_TOKENS,
        "sample.engine.max_model_len": CONTEXT,
    }
    options = [f"--set={key}={json.dumps(value)}" for key, value in settings.items()]
    commands = {
        "ray-data-llm": [__name__, arguments.model, table, template],
        "rayflow": [
            "rayflow",
            "generate",
            arguments.model,
            f"--data={table}",
            "--output=rayflow.jsonl",
            *options,
        ],
    }
    environment, seconds = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}, {}
    with tempfile.TemporaryDirectory() as directory:
        for side, command in commands.items():
            begin = time.monotonic()
            subprocess.run(
                [sys.executable, "-m", *command],
                cwd=directory,
                env=environment,
                stdout=sys.stderr,
                check=True,
            )
            seconds[side] = round(time.monotonic() - begin)
        theirs, ours = (
            {row["text"]: row["response"] for row in _rows(Path(directory, f"{side}.jsonl"))}
            for side in commands
        )
    return {
        "seconds": seconds,
        "prompts": len(ours),
        "equal": sum(theirs[text] == ours[text] for text in ours),
    }


def _ray_data_llm(model: str, table: str, template: str) -> None:
    """On CPUs, with the engine arguments that rayflow chooses there, and with all cores."""
    prepare_environment()
    use_all_cores()
    import pandas as pd
    import ray
    from ray.data.llm import build_processor, vLLMEngineProcessorConfig

    os.environ |= {"RAY_USAGE_STATS_ENABLED": "0", "OMP_NUM_THREADS": str(len(os.sched_getaffinity(0)))}
    with without_metadata_queries():
        ray.init(num_cpus=8, include_dashboard=False)  # each of its stages reserves a CPU
    engine = VllmEngine(VllmEngine.Config(max_model_len=CONTEXT))._arguments(model, is_cpu=True)
    engine["dtype"] = str(engine["dtype"]).removeprefix("torch.")
    config = vLLMEngineProcessorConfig(
        model_source=fetched(engine.pop("model")),
        engine_kwargs=engine | {"distributed_executor_backend": "uni"},
        placement_group_config={"bundles": [{"CPU": 1, "GPU": 0}]},
        tokenize_stage=False,  # the engine does both, which saves starting two actors
        detokenize_stage=False,
        log_engine_metrics=False,  # they need Ray Serve's packages
    )
    processor = build_processor(
        config,
        preprocess=lambda row: {
            "messages": [{"role": "user", "content": template.format(**row)}],
            "sampling_params": {"temperature": 0, "max_tokens": MAX_TOKENS},
        },
        postprocess=lambda row: {"text": row["text"], "response": row["generated_text"]},
    )
    responses = processor(ray.data.from_pandas(pd.read_csv(table))).to_pandas()
    responses.to_json("ray-data-llm.jsonl", orient="records", lines=True)


if __name__ == "__main__":
    _ray_data_llm(*sys.argv[1:])
