import pytest

from tests.rotation import NUM_SHARES, is_due

pytest_plugins = ["pytester"]


@pytest.mark.parametrize("commits_per_push", [1, 2, 10])
def test_every_test_is_due_once_in_a_cycle(commits_per_push):
    for name in (f"tests/test_a.py::test[{number}]" for number in range(50)):
        assert sum(is_due(name, 1000 + push * commits_per_push) for push in range(NUM_SHARES)) == 1


def test_the_share_runs_first_and_only_its_tests_can_lack_time(pytester):
    pytester.makeconftest(
        "from tests.rotation import Rotation\n"
        "def pytest_configure(config): config.pluginmanager.register(Rotation(7), 'rotation')"
    )
    pytester.makepyfile(
        test_a="""
        import pytest
        begun = []

        def test_long():
            assert len(begun) == 3

        @pytest.mark.slow
        @pytest.mark.parametrize("number", range(400))
        def test(number, request):
            begun.append(number)
            if len(begun) == 3:
                request.config.pluginmanager.get_plugin("rotation")._begin -= 3600
                pytest.skip("needs a server")
        """
    )
    num_due = sum(is_due(f"test_a.py::test[{number}]", 7) for number in range(400))
    assert num_due > 3
    result = pytester.runpytest("-p", "no:asyncio")
    result.assert_outcomes(passed=3, skipped=num_due - 2, deselected=400 - num_due)
    result.stdout.fnmatch_lines([f"*(--turn 7): 2 ran, {num_due - 3} lacked time, 1 lacked a requirement."])
