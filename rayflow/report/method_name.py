"""The name that people use for a run's method, such as "RAFT" or "RSO with DPO"."""

from __future__ import annotations

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions, build
from rayflow.losses.base import needs
from rayflow.report.page import Fact

_LOSSES = {
    "apo_zero": "APO-zero",
    "chosen_likelihood": "NLL",
    "cross_entropy": "SFT",
    "dpo_per_token": "length-normalized DPO",
    "hinge": "SLiC",
    "hinge_norm": "hinge-norm",
    "info_nca": "InfoNCA",
    "ipo": "IPO",
    "lipo_lambda": "LiPO-λ",
    "margin_dpo_nll": "margin-weighted DPO + NLL",
    "nca": "NCA",
    "qrpo": "QRPO",
    "r_dpo": "R-DPO",
    "rrhf": "RRHF",
    "sft_dpo": "SFT + DPO",
    "sigmoid_norm": "DPO",
    "simpo": "SimPO",
    "slic": "SLiC",
}


def method_name(config: RunConfig) -> str:
    """By the selection, the pairing and the loss; a loss without a common name keeps its kind."""
    loss = _loss_name(config.train.loss)
    if config.select is None or config.pair is None:
        return loss
    if needs(build("loss", config.train.loss)).imitates:
        sample = config.sample
        # A later round names its own policy, or the first one, as the model that samples.
        is_own = sample.model in (None, config.model, config.evaluate.baseline_model)
        if sample.resolved_sources or sample.weaker_model or not is_own:
            return "distillation"
        return "ReST" if config.select.kind == "threshold" else "RAFT"
    if config.select.kind in ("rejection", "gumbel"):
        return f"RSO with {loss}"
    return "RS-DPO" if (config.pair.kind, loss) == ("gap", "DPO") else loss


def _loss_name(loss: KindOptions) -> str:
    if loss.kind == "weighted_sum":
        return " + ".join(_loss_name(part.loss) for part in dict(loss)["parts"])
    return _LOSSES.get(loss.kind, loss.kind.rpartition(":")[2])


def method_fact(name: str, method: str) -> Fact:
    """For a page's header. `method` is the summary's: selection x pairing x loss."""
    return Fact("Method", name, [step for step in method.split(" x ") if step != "none"])
