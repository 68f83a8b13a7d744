import json

pytest_plugins = ["pytester"]


def test_tests_that_share_a_long_fixture_become_long_unless_marked_quick(pytester):
    path = pytester.makefile(".json", durations='{"deleted.py": {"test": 9}, "test_a.py": {"test_gone": 9}}')
    pytester.makeconftest(
        """
        from tests.durations import Durations, Recorder

        def pytest_configure(config):
            for plugin in (Durations, Recorder):
                config.pluginmanager.register(plugin(config.rootpath / "durations.json"))
        """
    )
    pytester.makepyfile(
        test_a="""
        import time, pytest

        @pytest.fixture(scope="module")
        def job():
            time.sleep(0.6)

        def test_first(job): pass
        def test_second(job): pass

        @pytest.mark.quick
        def test_always(job): pass
        """
    )
    quick = ("-p", "no:asyncio", "-m", "not long")
    pytester.runpytest(*quick).assert_outcomes(passed=3)
    stored = {file: list(functions) for file, functions in json.loads(path.read_text()).items()}
    assert stored == {"test_a.py": ["test_always", "test_first", "test_second"]}
    pytester.runpytest(*quick).assert_outcomes(passed=1, deselected=2)
