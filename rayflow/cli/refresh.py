"""`refresh` and `table`: the nightly table, and the model that is trained on it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from rayflow.cli.options import (
    NIGHTLY,
    AsJson,
    Config,
    DryRun,
    Flag,
    Overrides,
    PlaceArgument,
    PlaceOption,
    RetryFailed,
    console,
    json_stdout,
)
from rayflow.errors import ConfigError, RayflowError

if TYPE_CHECKING:
    from rayflow.storage.paths import Place


def register(app: typer.Typer) -> None:
    """Add these commands."""
    for command in (refresh, table):
        app.command(rich_help_panel=NIGHTLY)(command)


def refresh(
    config: Config,
    date: Annotated[
        str | None, typer.Option(metavar="DATE", help="The date, such as 2026-11-20. Default: today in UTC.")
    ] = None,
    set_: Overrides = None,
    dry_run: DryRun = False,
    retry_failed: RetryFailed = False,
    recompute: Annotated[
        bool,
        Flag("--recompute", help="Recompute a date that is already done, from its current data."),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Update the nightly table for one date. With refresh.promote, also train, evaluate and deploy a model.

    Exit codes: 0 the date is done (now or earlier); 3 a gate held back the table version or the model; 4
    the budget is exhausted; 75 another refresh is running.
    """
    from rayflow.config import load_config
    from rayflow.config.notify import load_errors_announced
    from rayflow.config.refresh import RefreshConfig
    from rayflow.workflows.refresh.history import Entry
    from rayflow.workflows.refresh.night import Night

    with json_stdout(as_json) as emit, load_errors_announced(config, set_, "refresh", dry_run):
        try:
            night = Night(load_config(config, set_, RefreshConfig), date, dry_run, retry_failed, recompute)
        except RayflowError as error:
            emit(
                Entry(date=date, status="failed", exit_code=error.exit_code, reasons=(str(error),)).to_dict()
            )
            raise
        try:
            night.run()
        finally:
            emit(night.entry.to_dict())
    if night.entry.exit_code:
        raise typer.Exit(night.entry.exit_code)


def table(
    folder: Annotated[
        Any,
        PlaceArgument(metavar="DIR", help="A refresh's directory, or the table in it.", show_default=False),
    ],
    version: Annotated[
        int | None,
        typer.Option(metavar="N", help="The version of the table or model. Default: the released version."),
    ] = None,
    export: Annotated[
        Any, PlaceOption(metavar="DIR", help="Write the version to this new directory.")
    ] = None,
    format: Annotated[
        str,
        typer.Option(
            metavar="FORMAT",
            help="trl: prompt, chosen, rejected. groups: each prompt with all its responses, for rayflow.",
        ),
    ] = "trl",
    promote: Annotated[
        bool, Flag("--promote", help="Release a table version that the data gate held back.")
    ] = False,
    rollback: Annotated[
        bool, Flag("--rollback", help="Roll the table back to the previous version, or to --version.")
    ] = False,
    discard: Annotated[
        bool, Flag("--discard", help="Drop the rows and prompts that --version computed.")
    ] = False,
    delete: Annotated[
        str | None,
        typer.Option(metavar="TEXT", help="Erase the rows with this text or id, also from old versions."),
    ] = None,
    column: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="With --delete: only rows in which this column equals TEXT."),
    ] = None,
    yes: Annotated[
        bool, Flag("--yes", help="Confirm --delete. Without it, the rows are only listed.")
    ] = False,
    model: Annotated[bool, Flag("--model", help="Print the path of the model in service.")] = False,
    promote_model: Annotated[
        bool, Flag("--promote-model", help="Put the model of --version in service.")
    ] = False,
    rollback_model: Annotated[
        bool, Flag("--rollback-model", help="Roll back to the previous model in service, or to --version.")
    ] = False,
    deploy: Annotated[bool, Flag("--deploy", help="Run the deploy hook for the model in service.")] = False,
    no_deploy: Annotated[
        bool,
        Flag(
            "--no-deploy", help="Change the model in service, and leave the deploy hook to the next refresh."
        ),
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show a nightly table with its versions and models. Export, release or roll back a version, or delete rows."""
    flags = {
        "--export": export is not None,
        "--promote": promote,
        "--rollback": rollback,
        "--discard": discard,
        "--delete": delete is not None,
        "--model": model,
        "--promote-model": promote_model,
        "--rollback-model": rollback_model,
        "--deploy": deploy,
    }
    action, *others = [flag for flag, is_given in flags.items() if is_given] or [""]
    if others:
        raise ConfigError(f"{action} and {others[0]} cannot be combined: give one at a time.")
    if no_deploy and action not in ("--promote-model", "--rollback-model"):
        raise ConfigError("--no-deploy goes with --promote-model or --rollback-model.")
    if version is not None and action in ("--model", "--deploy"):
        raise ConfigError(f"{action} is for the model in service: remove --version.")
    if (column or yes) and delete is None:
        raise ConfigError("--column and --yes go with --delete.")
    if version is not None and delete is not None:
        raise ConfigError("--delete erases rows from all versions: remove --version.")
    from rayflow.cli.night_table import print_nights
    from rayflow.workflows.refresh import commands, operations
    from rayflow.workflows.refresh.deletion import RowFilter
    from rayflow.workflows.refresh.folder import RefreshFolder
    from rayflow.workflows.refresh.model.serving import required_pointer

    with json_stdout(as_json) as emit:
        if not action and as_json:
            emit(commands.describe_table(folder, version))
        elif not action:
            commands.show_table(folder, version)
            if version is None:
                print_nights(RefreshFolder.open(folder), console)
        elif action == "--export":
            emit(commands.export_version(folder, version, export, format))
        elif delete is not None:
            emit(operations.delete_rows(folder, RowFilter(delete, column), yes).to_dict())
        elif action == "--model":
            opened = RefreshFolder.open(folder)
            pointer = required_pointer(opened)
            emit(commands.describe_pointer(opened, pointer)) if as_json else print(pointer.exported)
        else:
            emit(_operate(action, folder, version, not no_deploy))


def _operate(action: str, folder: Place, version: int | None, deploys: bool) -> dict[str, Any]:
    from rayflow.workflows.refresh import operations

    if action == "--deploy":
        return operations.deploy_model(folder).to_dict()
    of_models = {"--promote-model": operations.promote_model, "--rollback-model": operations.rollback_model}
    if action in of_models:
        return of_models[action](folder, version, deploys).to_dict()
    of_table = {
        "--promote": operations.promote_version,
        "--rollback": operations.rollback_table,
        "--discard": operations.discard_version,
    }
    return of_table[action](folder, version).to_dict()
