"""The splits of a Hub dataset without a card's list, beside the `datasets` library's."""

import pytest

from rayflow.errors import DataError
from rayflow.sources.files.hub import _by_names

LAYOUTS = [
    "ifeval_input_data.jsonl",
    "a.jsonl b.jsonl",
    "train_data.jsonl test_data.jsonl",
    "train.jsonl dev.jsonl eval.jsonl",
    "train.csv train_extra.csv valid.csv testing.csv notes.csv",
    "my-train1.jsonl my-train2.jsonl latest.jsonl",
    "train/a.jsonl train/test.jsonl val/a.jsonl",
    "data/train-00000-of-00002.parquet data/train-00001-of-00002.parquet data/test-00000-of-00001.parquet",
    "data/train_prefs-00000-of-00001.parquet data/train-00000-of-00001-9f2c.parquet",
    "test.jsonl",
    "contrain.jsonl",
]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_split_has_the_files_that_datasets_gives_it(layout, tmp_path):
    from datasets.data_files import DataFilesDict, get_data_patterns

    files = [*layout.split(), "README.md"]
    for name in files:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("x")
    splits = DataFilesDict.from_patterns(get_data_patterns(str(tmp_path)), str(tmp_path))
    for split in {"train", "validation", "test", *map(str, splits)}:
        expected = sorted(path.removeprefix(f"{tmp_path}/") for path in splits.get(split, ()))
        try:
            found = _by_names("org/data", files, None, split)
        except DataError:
            found = []
        assert found == expected, split
