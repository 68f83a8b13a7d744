"""The perplexity of models on ordinary text, which shows how much of the language model fine-tuning has cost.

python jobs/studies/ifeval/perplexity.py text.txt HuggingFaceTB/SmolLM2-135M-Instruct runs/ifeval/09-train/model
"""

from __future__ import annotations

import argparse
import math
from pathlib import Path

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

WINDOW = 512


@torch.inference_mode()
def perplexity(name: str, text: str, num_windows: int) -> float:
    """Per token, over the first windows of the text, without a chat template."""
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    ids = AutoTokenizer.from_pretrained(name)(text, return_tensors="pt", verbose=False).input_ids[0]
    if len(ids) < num_windows * WINDOW:
        raise SystemExit(f"The text has {len(ids):,} tokens: lower --windows to {len(ids) // WINDOW}.")
    windows = ids[: num_windows * WINDOW].view(num_windows, 1, WINDOW)
    return math.exp(sum(model(each, labels=each).loss.item() for each in windows) / num_windows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("text", type=Path)
    parser.add_argument("models", nargs="+")
    parser.add_argument("--windows", type=int, default=12, help=f"of {WINDOW} tokens each")
    arguments = parser.parse_args()
    if not arguments.text.is_file():
        parser.error(f"{arguments.text} is not a file")
    text = arguments.text.read_text(encoding="utf-8", errors="replace")[: arguments.windows * WINDOW * 20]
    for name in arguments.models:
        print(f"{perplexity(name, text, arguments.windows):.2f}  {name}")


if __name__ == "__main__":
    main()
