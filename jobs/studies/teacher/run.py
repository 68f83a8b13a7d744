"""Trains a task's students for equal times, and stores their greedy responses. See rayflow/docs/evidence.md.

In an empty directory, with the repository on PYTHONPATH (about 75 minutes a task on one core):

    python -m jobs.studies.teacher.tasks DATA
    for task in banking77 webnlg; do
      (cd $task && rayflow run /path/to/rayflow/jobs/studies/teacher/teacher.yaml)
      python -m jobs.studies.teacher.run $task --split test
    done
    python -m jobs.studies.teacher.results

DATA has tables/banking77-{train,test}.csv.gz (Casanueva et al. 2020, CC BY 4.0), and webnlg/webnlg-{train,dev}.jsonl.gz
(CC BY-NC-SA 4.0) with the columns `prompt`, `references` and `triples`.

A student's time includes the teacher's work for it, but not the teacher's training or the start of engines. Each task
uses the best of the three losses in plugins.py on 400 validation rows, which favours on-policy distillation. Few rates
were tried. The teacher has only 2.7 times the student's parameters.
"""

from __future__ import annotations

import argparse
import json
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np

from jobs.studies.grpo.tasks import MODEL
from jobs.studies.teacher.distill import Grades, Sampler, Student, Texts
from jobs.studies.teacher.tasks import TASKS, read_split

# Chosen on the validation rows.
_LOSS_AFTER_TEXTS = {"banking77": "forward_kl", "webnlg": "reverse_kl"}


def arms(task: str) -> dict[str, list[tuple[Texts | Grades, float]]]:
    """Each arm's phases, with their fractions of the time."""
    return {
        "texts": [(Texts(3e-4), 1.0)],
        "texts-then-grades": [(Texts(3e-4), 0.6), (Grades(1e-4, _LOSS_AFTER_TEXTS[task]), 0.4)],
        "grades": [(Grades(3e-4, "forward_kl"), 1.0)],
    }


def _respond(sampler: Sampler, task: str, split: str, name: str, **facts: Any) -> None:
    rows = read_split(task, split)
    responses = [each.responses[0] for _, each in sampler.generate([row["prompt"] for row in rows])]
    scores = [TASKS[task].score(text, row["references"]) for text, row in zip(responses, rows, strict=True)]
    Path(task, split).mkdir(exist_ok=True)
    Path(task, split, f"{name}.json").write_text(
        json.dumps({"responses": responses, "scores": scores, **facts})
    )
    print(f"{task}, {name}: {np.mean(scores):.2f} on the {split} rows", flush=True)


def main() -> None:
    """A student whose responses are stored is not trained again."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("--split", choices=("validation", "test"), default="validation")
    parser.add_argument("--seconds", type=float, default=480, help="CPU seconds for each student")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2])
    args = parser.parse_args()
    task, stored = TASKS[args.task], Path(args.task, args.split)
    (teacher,) = (str(each.resolve()) for each in Path(args.task).glob("runs/teacher/*-train/model"))
    prompts = [row["prompt"] for row in read_split(args.task, "student")]
    if not (stored / "teacher.json").exists():
        with closing(Sampler(teacher, task.max_tokens)) as sampler:
            _respond(sampler, args.task, args.split, "teacher")
    with closing(Sampler(MODEL, task.max_tokens)) as sampler:
        for arm, phases in arms(args.task).items():
            for seed in args.seeds:
                if (stored / f"{arm}-{seed}.json").exists():
                    continue
                student = Student(task, prompts, sampler, seed)
                for phase, fraction in phases:
                    phase.train(student, teacher, fraction * args.seconds)
                student.update_sampler()
                _respond(sampler, args.task, args.split, f"{arm}-{seed}", num_prompts=student.num_prompts)
                del student  # two students at once would double the memory


if __name__ == "__main__":
    main()
