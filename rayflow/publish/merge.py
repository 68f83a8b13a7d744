"""`rayflow merge`: the adapter that a run has trained and its model as one, unless much of what was learnt is lost.

What an adapter changes in a weight is often less than the distance between two bfloat16 numbers, and rounded away where
the sum is stored in that type. How much that is, stored responses say: by how many nats the merged model differs on
them from the model with its adapter, compared with what the adapter has changed.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from itertools import islice
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.core.events import inform
from rayflow.errors import ArtifactError, ConfigError, ModelError
from rayflow.models.device_map import bytes_over
from rayflow.models.resolve import base_of, read_config
from rayflow.plans.stored import open_plan, served_run
from rayflow.results.export.files import write_export
from rayflow.results.result import refuse_unearned, result_note, run_of_model
from rayflow.rounds.weights import stored_model
from rayflow.runtime.hardware import torch_dtype
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.training.pack import Branches
    from rayflow.training.read_back import Expected

NUM_PROMPTS = 32
"""Whose responses are compared."""


def merge(folder: Place, output: Place, dtype: str | None, tolerance: float) -> float:
    """Write the whole model that a run's adapter makes.

    Args:
        folder: of the run, or of its adapter.
        output: folder to write, which must not exist.
        dtype: of the written weights; None: as the adapter's model is stored.
        tolerance: the share of what the adapter has changed that may be lost.

    Returns:
        The share that is lost.

    Raises:
        ConfigError: the run trained no adapter, or the folder exists.
        ArtifactError: the run is not trained yet, or its model is not better.
        ModelError: too much would be lost, or the written model is not the merged one when it is loaded again.
    """
    from rayflow.report.run_report import write_card_of
    from rayflow.training.backends.base import write_model
    from rayflow.training.dataset import GroupFile
    from rayflow.training.scorers import ResponseScorer

    refuse_unearned(folder)
    plan = open_plan(run_of_model(folder) or served_run(folder))
    trained = plan.artifacts["train"]
    adapter = str(stored_model(trained))
    inform(result_note(folder))
    base = base_of(adapter)
    if base is None:
        raise ConfigError(f"{folder} has no adapter to merge. Its fully fine-tuned model is in {adapter}.")
    if output.exists():
        raise ConfigError(f"{output} exists: name a new directory.")
    if not (trained.folder / "groups.arrow").exists():
        raise ArtifactError(
            f"{trained.folder} has no groups.arrow, which is needed to check the merged model."
        )
    groups = GroupFile(trained.folder / "groups.arrow")
    branches = [groups[i].branches for i in islice(range(len(groups)), NUM_PROMPTS)]
    wanted = dtype or str(read_config(base).dtype or "bfloat16").removeprefix("torch.")
    model, lost, expected = _merged(adapter, branches, wanted)
    said = f"{lost:.1%} of the adapter's effect is lost in {wanted}"
    if lost > tolerance:
        raise ModelError(
            f"Not merged: {said}, and the tolerance is {tolerance:.0%}. Choose --dtype float32 or float16, or serve "
            "the adapter unmerged, as rayflow's engines do."
        )
    write_model(ResponseScorer(model), None, output, adapter, expected)  # with the adapter's tokenizer
    write_card_of(plan, output, f"The scores are those of the run's adapter. In this merged model, {said}.")
    write_export(output, output, with_weights=False)
    inform(f"{output}: {said}.")
    return lost


def merged(adapter: str, branches: Sequence[Branches], dtype: str) -> tuple[Any, float]:
    """The merged model, and the share of what the adapter has changed that its rounding loses.

    Args:
        adapter: folder.
        branches: prompts with responses to compare on.
        dtype: of the merged weights.
    """
    return _merged(adapter, branches, dtype)[:2]


def _fits_on_device(size: int) -> bool:
    """Whether weights of so many bytes fit on the GPU; true without one. In float32 an 8B model takes 30 GiB."""
    import torch

    return not torch.cuda.is_available() or bytes_over(1, size) <= torch.cuda.mem_get_info()[0]


def _merged(adapter: str, branches: Sequence[Branches], dtype: str) -> tuple[Any, float, Expected]:
    """As `merged`, and the outputs that the model must give in float32 when it is read back."""
    import torch

    from rayflow.models.adapter_loading import load_adapter, untie
    from rayflow.models.loading import load_policy
    from rayflow.models.offload import offloaded
    from rayflow.training.read_back import Expected, Probe, probe_groups
    from rayflow.training.reference import ReferenceScorer

    def logprobs(model: Any, groups: Sequence[Branches] = branches) -> np.ndarray:
        scorer = ReferenceScorer(adapter, "float32")
        with nullcontext() if fits else offloaded(model, "cuda"):
            scorer.hold(model)
            return np.concatenate(scorer.score(groups))

    model = load_policy(str(base_of(adapter)), torch.float32)
    tuner = load_adapter(model, adapter)
    fits = _fits_on_device(model.get_memory_footprint())
    adapted = logprobs(model)
    tuner.disable_adapter_layers()  # the embeddings keep the size that the responses' tokens need
    before = logprobs(model)
    tuner.enable_adapter_layers()
    model = tuner.merge_and_unload(safe_merge=True)
    model._hf_peft_config_loaded = False
    is_tied = model.get_output_embeddings().weight is model.get_input_embeddings().weight
    if not is_tied and model.config.get_text_config().to_dict().get("tie_word_embeddings"):
        untie(model)  # an adapter can replace one of two tied layers
    # Rounded, and read as exactly as the others. Buffers such as RoPE's frequencies are not saved, and stay float32.
    for parameter in model.parameters():
        parameter.data.copy_(parameter.data.to(torch_dtype(dtype)))
    changed, lost = np.abs(adapted - before).mean(), np.abs(logprobs(model) - adapted).mean()
    probe = Probe(probe_groups(branches))
    expected = Expected(
        probe, logprobs(model, probe.groups), "float32", model.device if fits else torch.device("cuda")
    )
    return model.to(torch_dtype(dtype)), float(lost / changed) if changed else 0.0, expected
