import time

from tests.conftest import days_of_long_test
from tests.rotation import days_until_due

pytest_plugins = ["pytester"]
DAY = 86400


def test_every_test_is_due_on_one_day_of_any_week():
    for name in (f"tests/test_a.py::test[{number}]" for number in range(50)):
        assert sorted(days_until_due(name, 1e9 + day * DAY) for day in range(7)) == list(range(7))


def test_the_cluster_path_comes_before_the_other_long_tests_on_every_day():
    files = ("cluster/test_job_server", "refresh/test_seven_nights", "test_quickstart", "stored/test_folders")
    for day in range(7):
        *first, other = (days_of_long_test(f"tests/{file}.py::test", 1e9 + day * DAY) for file in files)
        assert max(first) < other


def test_the_last_line_counts_what_was_not_run(pytester):
    deadline = time.time() + DAY
    pytester.makeconftest(
        "from tests.rotation import Rotation\n"
        f"def pytest_configure(config): config.pluginmanager.register(Rotation({deadline}), 'rotation')"
    )
    pytester.makepyfile(
        test_a="""
        import pytest
        begun = []

        @pytest.mark.parametrize("number", range(40))
        def test(number, request):
            begun.append(number)
            if len(begun) == 3:
                request.config.pluginmanager.get_plugin("rotation")._deadline -= 7 * 86400
                pytest.skip("needs a server")
        """
    )
    num_due = sum(not days_until_due(f"test_a.py::test[{number}]", deadline) for number in range(40))
    assert num_due >= 3
    assert pytester.runpytest("-p", "no:asyncio").outlines[-1] == (
        f"38 of 40 tests were not run: 37 for lack of time ({num_due - 3} of them due today), "
        "1 for a missing requirement."
    )
