import pytest

from tests.rotation import NUM_SHARES, is_due

pytest_plugins = ["pytester"]


@pytest.mark.parametrize("commits_per_push", [1, 2, 10])
def test_every_test_is_due_once_in_a_cycle(commits_per_push):
    for name in (f"tests/test_a.py::test[{number}]" for number in range(50)):
        assert sum(is_due(name, 1000 + push * commits_per_push) for push in range(NUM_SHARES)) == 1


def rotated(pytester, deadline, on_third):
    pytester.makeconftest(
        "from tests.rotation import Rotation\n"
        f"def pytest_configure(config): config.pluginmanager.register(Rotation(7, float('{deadline}')), 'rotation')"
    )
    pytester.makepyfile(
        test_a=f"""
        import pytest
        begun = []

        @pytest.mark.slow
        @pytest.mark.parametrize("number", range(400))
        def test(number, request):
            begun.append(number)
            if len(begun) == 5:
                {on_third}

        @pytest.mark.heavy
        def test_heavy():
            assert begun == ["long"]
            begun.append("heavy")

        def test_long():
            assert not begun
            begun.append("long")
        """
    )
    return pytester.runpytest("-p", "no:asyncio")


NUM_DUE = sum(is_due(f"test_a.py::test[{number}]", 7) for number in range(400))


def test_the_share_runs_last_and_has_a_time_of_its_own(pytester):
    late = "request.config.pluginmanager.get_plugin('rotation')._begin -= 3600; pytest.skip('needs a server')"
    result = rotated(pytester, "inf", late)
    assert NUM_DUE > 3
    result.assert_outcomes(passed=4, skipped=NUM_DUE - 2, deselected=400 - NUM_DUE)
    result.stdout.fnmatch_lines([f"*(--turn 7): 2 ran, {NUM_DUE - 3} lacked time, 1 lacked a requirement."])


def test_after_the_deadline_the_other_long_tests_still_run(pytester):
    result = rotated(pytester, 0, "pass")
    result.assert_outcomes(passed=1, skipped=NUM_DUE + 1, deselected=400 - NUM_DUE)
    result.stdout.fnmatch_lines(["Long tests of the heaviest files: 0 ran, 1 lacked time, *"])
