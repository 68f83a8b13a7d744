import threading

import pytest

from rayflow.models.cpu.launch import launch
from tests.models.cpu.marks import needs_x86


@needs_x86
@pytest.mark.parametrize(("in_caller", "error"), [(True, KeyboardInterrupt), (False, MemoryError)])
def test_an_error_on_any_thread_is_raised_after_all_have_ended(in_caller, error, monkeypatch):
    monkeypatch.setattr("torch.get_num_threads", lambda: 3)
    caller, threads = threading.get_ident(), set()

    def fail(counter):
        threads.add(threading.get_ident())
        if (threading.get_ident() == caller) == in_caller:
            raise error

    with pytest.raises(error):
        launch(fail, 10**9)
    assert len(threads) == 3
