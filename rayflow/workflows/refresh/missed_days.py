"""The days that a schedule has missed, told from the table: cron, systemd and Kubernetes keep no such record."""

from __future__ import annotations

from datetime import datetime, timedelta

from rayflow.schedule.server import MAX_CATCH_UP
from rayflow.schedule.times import Times
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder

_ENDED = ("promoted", "unchanged", "held_back", "failed")


def days_to_run(folder: RefreshFolder, times: Times, now: datetime) -> list[str]:
    """The schedule's days after the last night that ended, oldest first. Its latest day is always the last of them.

    A night that failed or was held back counts as ended: running it again would end the same way, and notify again.
    """
    latest = times.latest_day(now)
    nights = [each for each in history.entries(folder) if each.action == "refresh" and each.date]
    ended = [str(each.date) for each in nights if each.status in _ENDED] + folder.finished_days()
    first = max(ended, default=None) or min((str(each.date) for each in nights), default=latest)
    since = datetime.fromisoformat(first).replace(tzinfo=times.zone) - timedelta(seconds=1)
    days = {times.date(each) for each in times.between(since, now)} - set(ended)
    return sorted(days | {latest})[-MAX_CATCH_UP:]
