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


@pytest.mark.parametrize(
    ("own", "limited", "files"),
    [
        ("0::/", "", ("memory.max", "memory.current", "")),
        ("0::/slurm/job/step", "slurm/job", ("memory.max", "memory.current", "")),
        (
            "4:memory:/docker/abc\n0::/",
            "memory",
            ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
        ),
    ],
    ids=["container", "nested", "version 1"],
)
def test_a_cgroup_limits_the_memory_and_its_page_cache_is_free(monkeypatch, tmp_path, own, limited, files):
    limit, used, prefix = files
    (directory := tmp_path / limited).mkdir(parents=True, exist_ok=True)
    (tmp_path / "own").write_text(own)
    (directory / limit).write_text("8000\n")
    (directory / used).write_text("5000\n")
    (directory / "memory.stat").write_text(f"anon 9\n{prefix}active_file 300\n{prefix}inactive_file 700\n")
    monkeypatch.setattr(main_memory, "_CGROUP", tmp_path)
    monkeypatch.setattr(main_memory, "_OWN_CGROUPS", tmp_path / "own")
    assert main_memory.memory_bytes() == (8000, 4000)
    (directory / limit).write_text("max\n")
    assert main_memory.memory_bytes()[0] > 2**30
