"""The served model's figures over the nights."""

from xml.etree import ElementTree

from rayflow.report.drawing import draw
from rayflow.workflows.refresh.history import Entry, ModelResult, Standing, TrainingResult
from rayflow.workflows.refresh.pages.service_chart import service_figure, service_states


def night(version, served, win_rate, baseline_win_rate=None):
    own, baseline = (
        each and Standing(win_rate=each, low=each - 0.1, high=each + 0.1)
        for each in (win_rate, baseline_win_rate)
    )
    model = ModelResult(
        version=version,
        status="promoted" if served == version else "held_back",
        path=str(version),
        baseline=str(served - (served == version)),
        drift=version / 100,
        standing=own,
        baseline_standing=baseline,
        training=TrainingResult(num_rows=8, learning_rate=1e-5, tokens=1000 * version),
    )
    return Entry(
        date=f"2026-11-0{version}", model=model, model_in_service=str(served), model_version_in_service=served
    )


def test_the_chart_follows_the_model_in_service_and_not_the_nights_candidate():
    after_rollback = Entry(date="2026-11-05", status="failed", model_version_in_service=2)
    entries = [
        night(1, 0, 0.55),
        night(2, 2, 0.7),
        night(3, 3, 0.8, 0.7),
        night(4, 3, 0.3, 0.78),
        after_rollback,
    ]
    assert [(each.standing.win_rate, each.drift, each.tokens) for each in service_states(entries)] == [
        (0.5, 0.0, 1000),
        (0.7, 0.02, 2000),
        (0.8, 0.03, 3000),
        (0.78, 0.03, 4000),
        (0.7, 0.02, None),
    ]
    assert "2026-11-04, model 3: 78.0%" in "".join(
        ElementTree.fromstring(draw(service_figure(entries).charts[0])).itertext()
    )
    assert service_figure([after_rollback]) is None
