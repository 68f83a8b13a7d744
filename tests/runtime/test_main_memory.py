import gc
import os
from unittest import mock

import pytest

from rayflow.runtime import main_memory


@pytest.mark.parametrize(("free", "trims"), [(2**20, 1), (2**50, 0)])
def test_freed_memory_is_returned_only_when_memory_is_scarce(monkeypatch, free, trims):
    library = mock.Mock()
    monkeypatch.setattr(main_memory, "allocatable_bytes", lambda: free)
    monkeypatch.setattr(main_memory.ctypes, "CDLL", lambda name: library)
    main_memory.release_freed_memory()
    assert library.malloc_trim.call_count == trims


def test_the_collection_threshold_is_restored_after_an_error(request):
    original = gc.get_threshold()
    request.addfinalizer(lambda: gc.set_threshold(*original))
    gc.set_threshold(700)  # Python's own, which tests/run.sh raises
    before = gc.get_threshold()
    with pytest.raises(KeyError), main_memory.rare_garbage_collection():
        assert gc.get_threshold()[0] > 10 * before[0]
        raise KeyError
    assert gc.get_threshold() == before


@pytest.mark.parametrize(
    ("modes", "given", "expected"),
    [
        ("always [madvise] never", None, "1"),
        ("always [madvise] never", "0", "0"),
        ("[always] madvise never", None, None),
        ("always madvise [never]", None, None),
        (None, None, None),
    ],
)
def test_huge_pages_are_requested_only_where_linux_waits_for_that(
    monkeypatch, tmp_path, modes, given, expected
):
    if modes:
        (tmp_path / "enabled").write_text(modes)
    monkeypatch.setattr(main_memory, "_HUGE_PAGES", tmp_path / "enabled")
    with mock.patch.dict(os.environ, {"THP_MEM_ALLOC_ENABLE": given} if given else {}, clear=True):
        main_memory.request_huge_pages()
        assert os.environ.get("THP_MEM_ALLOC_ENABLE") == expected
