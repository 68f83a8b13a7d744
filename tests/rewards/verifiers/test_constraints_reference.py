"""`constraints` beside the official checkers, as the package if-verifiable carries them."""

from __future__ import annotations

import gzip
import importlib
import importlib.util
import json
import random
import sys
from collections import Counter

import pytest

from rayflow.rewards.verifiers import ifeval as checkers
from tests.public_data import public_file
from tests.rewards.verifiers.test_constraints import CASES, row, verifier


@pytest.fixture
def official(monkeypatch):
    """The official verdict, seeded, and with NLTK's untrained tokenizers in place of those that it downloads."""
    import langdetect
    import nltk

    monkeypatch.setattr(nltk, "download", lambda *arguments, **named: False)
    monkeypatch.setattr(nltk, "word_tokenize", nltk.tokenize.NLTKWordTokenizer().tokenize)
    monkeypatch.setattr(langdetect.DetectorFactory, "seed", 0)
    # Without the package's __init__, which imports IFBench's checkers and `datasets`.
    package = importlib.util.module_from_spec(importlib.util.find_spec("if_verifiable"))
    monkeypatch.setitem(sys.modules, "if_verifiable", package)
    ifeval = importlib.import_module("if_verifiable.ifeval")
    monkeypatch.setattr(
        ifeval.instructions_util, "_get_sentence_tokenizer", nltk.tokenize.PunktSentenceTokenizer
    )
    random.seed(0)

    def verdicts(name, arguments, responses):
        checker = ifeval.INSTRUCTION_DICT[name](name)
        checker.build_description(**arguments)
        return [bool(response.strip() and checker.check_following(response)) for response in responses]

    return verdicts


def differences(official, name, arguments, responses):
    ours = verifier().score(row([name], [arguments]), responses) == 1
    return sum(ours != official(name, arguments, responses))


def test_the_docstring_lists_every_constraint_whose_verdicts_differ(official):
    listed = checkers.__doc__.partition("meant to differ")[2]
    for name, arguments, met, unmet in CASES:
        responses = [text for text in (*met, *unmet) if len(text) < 1000]
        if arguments.get("relation") != "exactly" and differences(official, name, arguments, responses):
            assert f"`{name.partition(':')[2]}`" in listed, name


def shaped(text, arguments):
    """A text in forms that meet one constraint or another."""
    sentences = text.split(". ")
    keywords = [
        *arguments.get("keywords", []),
        *arguments.get("forbidden_words", []),
        arguments.get("keyword", ""),
    ]
    return [
        text,
        text.lower(),
        text.upper(),
        f'"{text}"',
        "\n".join(f"* {sentence}" for sentence in sentences),
        "\n***\n".join(sentences[:3]),
        "\n\n".join([f"{arguments.get('first_word', '')} {text[:40]}"] * arguments.get("num_paragraphs", 2)),
        f"<<A>> *b* **c** [d] [e]\n{text}\nP.S. so\nP.P.S more {arguments.get('end_phrase', '')}",
        json.dumps({"a": text}),
        f"{text}\n******\n{text[:20]}",
        f"{arguments.get('prompt_to_repeat', 'My answer is yes.')} {text} {' '.join(keywords * 3)}",
        "\n".join(
            f"{arguments.get('section_spliter', '')} {i}\n{each}" for i, each in enumerate(sentences, 1)
        ),
    ]


@pytest.mark.slow
def test_verdicts_on_ifevals_constraints_agree(official):
    ifeval, llmbar = (
        [json.loads(line) for line in gzip.decompress(public_file(name).read_bytes()).splitlines()]
        for name in ("ifeval", "llmbar")
    )
    texts, rng = [each["output_1"] for each in llmbar], random.Random(0)
    different, total = Counter(), 0
    for each in ifeval:
        for name, arguments in zip(each["instruction_id_list"], each["kwargs"], strict=True):
            responses = shaped(rng.choice(texts), arguments)
            different[name] += int(differences(official, name, arguments, responses))
            total += len(responses)
    print(total, different.total(), +different)
    assert different.total() < 0.01 * total
