"""The panel "Runs": run, train-reward, select, export, merge, publish, serve."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import typer

import rayflow
from rayflow.cli.generate import generate
from rayflow.cli.options import (
    RUNS,
    AsJson,
    DryRun,
    Flag,
    Force,
    Job,
    Only,
    Overrides,
    PlaceArgument,
    PlaceOption,
    RetryFailed,
    RunFolder,
    Until,
    job_command,
)


def register(app: typer.Typer) -> None:
    """Add these commands."""
    for command in (run, generate, train_reward, select, export, merge, publish):
        app.command(rich_help_panel=RUNS)(command)
    passes_on = {"allow_extra_args": True, "ignore_unknown_options": True}
    app.command(rich_help_panel=RUNS, context_settings=passes_on)(serve)


def run(
    config: Job,
    set_: Overrides = None,
    force_stage: Force = None,
    dry_run: DryRun = False,
    only: Only = None,
    until: Until = None,
    retry_failed: RetryFailed = False,
    as_json: AsJson = False,
) -> None:
    """Run or resume a job: sample, score, select, pair, train, evaluate, report.

    Finished stages are skipped. `rayflow settings` describes all settings.
    """
    with job_command("run", config, set_, dry_run, as_json):
        rayflow.run(
            config,
            set_ or (),
            force=force_stage or (),
            retry_failed=retry_failed,
            dry_run=dry_run,
            only=only,
            until=until,
        )


def train_reward(
    config: Job,
    set_: Overrides = None,
    force_stage: Force = None,
    dry_run: DryRun = False,
    retry_failed: RetryFailed = False,
    as_json: AsJson = False,
) -> None:
    """Train a reward model on preference pairs, and evaluate it on held-out pairs.

    Run it again to resume.
    """
    from rayflow.config.reward import RewardConfig
    from rayflow.results.stored_config import config_of
    from rayflow.workflows import job

    with job_command("train-reward", config, set_, dry_run, as_json):
        settings = config_of(config, set_ or (), RewardConfig)
        job.run_other(settings, force_stage or (), dry_run, retry_failed)


def select(
    run_folder: RunFolder,
    name: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The name of the new run. Default: derived from the settings."),
    ] = None,
    beta: Annotated[
        float | None,
        typer.Option(metavar="FLOAT", help="The temperature of rejection sampling (select.beta)."),
    ] = None,
    num_accepted: Annotated[
        int | None, typer.Option(metavar="N", help="Responses to accept per prompt.")
    ] = None,
    pairing: Annotated[
        str | None, typer.Option(metavar="KIND", help="The pairing, such as tournament or rs_dpo.")
    ] = None,
    set_: Overrides = None,
) -> None:
    """Create a new run from stored responses and scores, with another selection, pairing, loss or training.

    Selects and pairs immediately, without a model or a GPU unless a ranker labels the pairs. `rayflow run` on the
    new run directory then trains. To change prompts, sampling or scoring, start a new run with `rayflow run`.
    """
    stored = rayflow.open(run_folder)
    stored.select(beta=beta, num_accepted=num_accepted, pairing=pairing, overrides=set_ or (), name=name)


def export(
    run_folder: RunFolder,
    format: Annotated[
        str,
        typer.Option(
            metavar="FORMAT", help="trl: the columns prompt, chosen and rejected. model: the trained model."
        ),
    ] = "trl",
    output: Annotated[
        Any, PlaceOption(metavar="PATH", help="A .jsonl or .parquet file, or a new directory for the model.")
    ] = None,
) -> None:
    """Export the preference pairs, for TRL and other trainers, or the model, for vLLM, transformers and Ollama."""
    from rayflow.publish.export import export

    export(run_folder, format, output)


def merge(
    run_folder: RunFolder,
    output: Annotated[
        Any,
        PlaceArgument(metavar="OUTPUT_DIR", help="A new directory for the merged model.", show_default=False),
    ],
    dtype: Annotated[
        Literal["bfloat16", "float16", "float32"] | None,
        typer.Option(
            metavar="DTYPE", help="bfloat16, float16 or float32. Default: the dtype of the base model."
        ),
    ] = None,
    tolerance: Annotated[
        float,
        typer.Option(
            min=0,
            metavar="FRACTION",
            help="Write nothing if rounding loses more than this fraction of the update.",
        ),
    ] = 0.1,
) -> None:
    """Merge a run's LoRA adapter into its base model, and report how much of the update is lost to rounding."""
    from rayflow.publish.merge import merge

    merge(run_folder, output, dtype, tolerance)


def publish(
    folder: Annotated[
        Any,
        PlaceArgument(
            metavar="JOB_DIR", help="The directory of a run, a reward model or a refresh.", show_default=False
        ),
    ],
    repo: Annotated[
        str | None, typer.Argument(help="org/name on the Hub. Default: the job's name, in your account.")
    ] = None,
    preferences: Annotated[
        bool, Flag("--preferences", help="Publish the run's preference pairs instead of its model.")
    ] = False,
    version: Annotated[
        int | None,
        typer.Option(metavar="N", help="The version of a nightly table. Default: the released version."),
    ] = None,
    model: Annotated[
        bool, Flag("--model", help="Publish a refresh's model in service instead of its table.")
    ] = False,
    public: Annotated[bool, Flag("--public", help="Make the repository public.")] = False,
    license: Annotated[
        str | None,
        typer.Option(
            metavar="ID",
            help="The license, such as apache-2.0. Default for a model: the base model's license.",
        ),
    ] = None,
    base_model: Annotated[
        str | None,
        typer.Option(
            metavar="ORG/NAME", help="The Hub id of the base model, if the run used a local directory."
        ),
    ] = None,
    dry_run: Annotated[
        bool, Flag("--dry-run", help="Show the files and the card, without uploading.")
    ] = False,
) -> None:
    """Push a model, an adapter or a preference dataset to the Hugging Face Hub.

    The upload is one commit, with a card. The repository is private by default.
    """
    from rayflow.publish.contents import Wishes
    from rayflow.publish.send import publish

    publish(folder, repo, Wishes(preferences, version, license, base_model, model), public, dry_run)


def serve(
    context: typer.Context,
    source: Annotated[
        str, typer.Argument(help="A run directory, a nightly table, or any model.", show_default=False)
    ],
) -> None:
    """Serve a model with vLLM's OpenAI-compatible server, on 127.0.0.1:8000.

    The server adds the training's template and system message to each question. Options after the model, such as
    --port, go to vLLM.
    """
    from rayflow.publish.serve import serve

    serve(source, context.args)
