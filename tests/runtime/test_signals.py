import contextlib
import signal

import pytest

from rayflow.runtime import signals


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 143), (signal.SIGINT, 130)])
def test_a_signal_ends_a_block_that_swallows_interrupts(number, code, request):
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    request.addfinalizer(lambda: (signal.signal(signal.SIGINT, before), signals.interrupted_by_ourselves()))
    with signals.stoppable():
        with (
            pytest.raises(KeyboardInterrupt) as caught,
            signals.unswallowed_interrupts(),
            contextlib.suppress(KeyboardInterrupt),
        ):
            signal.raise_signal(number)
        assert signals.exit_code(caught.value) == code
        with pytest.raises(KeyboardInterrupt):  # as usual after the block
            signal.raise_signal(number)
