"""Downloads the tests' public datasets and KubeRay's schemas: python3 tests/fetch_public_data.py DIRECTORY

Each dataset becomes NAME.jsonl.gz, with the published rows as JSON lines. The tests look in RAYFLOW_TEST_DATA and in
its subdirectory `benchmarks`.

NAME                                  source                                      licence
gsm8k-test, gsm8k-labelled-solutions  openai/grade-school-math                    MIT
math500                               HuggingFaceH4/MATH-500, on the Hub          MIT
math-scored-samples                   QwenLM/Qwen2.5-Math                         MIT
ifeval, mbpp                          google-research/google-research             CC BY 4.0
humaneval                             openai/human-eval                           MIT
llmbar                                princeton-nlp/LLMBar                        MIT
mt-bench-questions                    lm-sys/FastChat                             Apache-2.0
hh-harmless-test                      anthropics/hh-rlhf                          MIT
"""

import gzip
import json
import sys
from pathlib import Path
from urllib.request import urlopen

GITHUB, HUB = "https://raw.githubusercontent.com", "https://huggingface.co/datasets"
GSM8K, GOOGLE = (
    "openai/grade-school-math/3101c7d/grade_school_math/data",
    "google-research/google-research/master",
)
LLMBAR = ["Natural", *(f"Adversarial/{each}" for each in ("Neighbor", "GPTInst", "GPTOut", "Manual"))]
DATASETS = {
    "gsm8k-test": (1319, [f"{GITHUB}/{GSM8K}/test.jsonl"]),
    "gsm8k-labelled-solutions": (1319, [f"{GITHUB}/{GSM8K}/example_model_solutions.jsonl"]),
    "math500": (500, [f"{HUB}/HuggingFaceH4/MATH-500/resolve/main/test.jsonl"]),
    "math-scored-samples": (
        100,
        [f"{GITHUB}/QwenLM/Qwen2.5-Math/a45202b/evaluation/data/eval_rm_maj_example/math_cot_100.jsonl"],
    ),
    "ifeval": (541, [f"{GITHUB}/{GOOGLE}/instruction_following_eval/data/input_data.jsonl"]),
    "mbpp": (974, [f"{GITHUB}/{GOOGLE}/mbpp/mbpp.jsonl"]),
    "humaneval": (164, [f"{GITHUB}/openai/human-eval/6d43fb9/data/HumanEval.jsonl.gz"]),
    "llmbar": (
        419,
        [f"{GITHUB}/princeton-nlp/LLMBar/900616b/Dataset/LLMBar/{each}/dataset.json" for each in LLMBAR],
    ),
    "mt-bench-questions": (
        80,
        [f"{GITHUB}/lm-sys/FastChat/main/fastchat/llm_judge/data/mt_bench/question.jsonl"],
    ),
    # It is in Git LFS, whose files only this address serves.
    "hh-harmless-test": (
        2312,
        ["https://github.com/anthropics/hh-rlhf/raw/master/harmless-base/test.jsonl.gz"],
    ),
}
KUBERAY = f"{GITHUB}/ray-project/kuberay/v1.6.2/ray-operator/config/crd/bases"


def download(url):
    with urlopen(url, timeout=120) as reply:
        return reply.read()


def rows_of(url):
    content = gzip.decompress(download(url)) if url.endswith(".gz") else download(url)
    return json.loads(content) if url.endswith(".json") else list(map(json.loads, content.splitlines()))


def main(directory):
    (directory / "schemas").mkdir(parents=True, exist_ok=True)
    for name in (f"ray.io_{kind}.yaml" for kind in ("rayclusters", "rayjobs", "raycronjobs")):
        (directory / "schemas" / name).write_bytes(download(f"{KUBERAY}/{name}"))
    for name, (num_rows, urls) in DATASETS.items():
        rows = [row for url in urls for row in rows_of(url)]
        if len(rows) != num_rows:
            sys.exit(f"{name} has {len(rows)} rows at {urls[0]}, and the tests expect {num_rows}.")
        if name == "math-scored-samples":
            columns = {
                "question": "question",
                "answer": "answer",
                "responses": "response",
                "correct": "score",
            }
            rows = [{new: row[old] for new, old in columns.items()} for row in rows]
        text = "".join(json.dumps(row) + "\n" for row in rows)
        (directory / f"{name}.jsonl.gz").write_bytes(gzip.compress(text.encode()))
        print(f"{name}: {num_rows:,} rows")


if __name__ == "__main__":
    main(Path(sys.argv[1])) if len(sys.argv) == 2 else sys.exit(__doc__)
