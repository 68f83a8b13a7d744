"""How the bytes of a text file are read: UTF-8, UTF-16 as Windows saves it, or an older code page.

What a file says itself, by its mark or its zeros, is certain. An older code page is guessed from the text, so whoever
reads data that way says so (`doubt`).
"""

from __future__ import annotations

import codecs
import re

from rayflow.storage.paths import Place

SAMPLE = 1 << 20
"""Bytes of a file that tell its encoding."""
_MARKS = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16's, which is its beginning
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_CODE_PAGES = ("cp1252", "cp1250", "cp1251", "cp1253", "cp1254", "cp932", "gb18030", "big5", "euc_kr")
_WESTERN = re.compile(r"[\x00-\x7fÀ-ÖØ-öø-ÿŒœŠšŽžŸ‘’“”„‚–—…•€™ ¡¿«»§°·£©®±²³¼½¾]*")


def read_text(path: Place) -> str:
    """A small text file that a person has written: UTF-8, UTF-16 as Windows saves it, or its western code page.

    Raises:
        OSError: it cannot be read.
        UnicodeDecodeError: it is damaged, or no text.
    """
    content = path.read_bytes()
    known = encoding_of(content)
    return content.decode(known if known.startswith("utf") or _is_western(content) else "utf-8")


def encoding_of(sample: bytes) -> str:
    """Python's name of the encoding that a file's first bytes are in; "utf-8-sig" where nothing speaks against it."""
    for mark, name in _MARKS.items():
        if sample.startswith(mark):
            return name
    zeros = sample[:2000:2].count(0), sample[1:2000:2].count(0)
    if max(zeros) > min(len(sample), 2000) // 5:  # Latin letters in UTF-16, without its mark
        return "utf-16-le" if zeros[1] > zeros[0] else "utf-16-be"
    if not _is_broken(sample):
        return "utf-8-sig"
    known = sample.decode(errors="replace")
    broken = known.count("\ufffd")
    if sum(character > "\x7f" for character in known) > 3 * broken:
        return "utf-8-sig"  # with some damage, which the reader will meet
    if _is_western(sample):  # charset-normalizer takes short French, Spanish and Nordic texts for cp1250
        return "cp1252"
    from charset_normalizer import from_bytes

    best = from_bytes(sample[:50_000], cp_isolation=list(_CODE_PAGES)).best()
    return "cp1252" if best is None else best.encoding


def doubt(sample: bytes) -> str:
    """What to check where an encoding was guessed, with a piece of the text as it is read; "" where it is certain."""
    name = encoding_of(sample)
    if name.startswith("utf") or sample.isascii():
        return ""
    text = sample.decode(name, errors="replace")
    found = re.search(r"[^\W\d_]*[^\x00-\x7f][^\W\d_]*", text)
    word = found[0][:40] if found else ""
    return (
        f"The file is not UTF-8, and is read as {name}, which gives the word '{word}'. If that is wrong, save it "
        "as UTF-8, or set encoding next to path."
    )


def _is_western(sample: bytes) -> bool:
    """Whether nothing but western letters comes out, most of them without an accent: else it is another alphabet."""
    text = sample.decode("cp1252", errors="replace")
    letters = [sign for sign in text if sign.isalpha()]
    return _WESTERN.fullmatch(text) is not None and 3 * sum(sign > "\x7f" for sign in letters) <= len(letters)


def _is_broken(sample: bytes) -> bool:
    """Whether bytes are no UTF-8; a letter that the end of the sample cuts is none."""
    try:
        codecs.getincrementaldecoder("utf-8")().decode(sample)
    except UnicodeDecodeError:
        return True
    return False
