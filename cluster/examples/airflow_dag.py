"""The nightly refresh from Airflow 3, on a Ray cluster. The Airflow worker only submits the job and waits.

The worker needs rayflow with its extra `ray`, the project's directory, and RAY_AUTH_TOKEN in its environment.
The address below is plain HTTP inside Kubernetes, so it also needs RAYFLOW_TRUSTED_HOSTS=rayflow-head-svc.
"""

from datetime import UTC, datetime, timedelta

from airflow.exceptions import AirflowFailException, AirflowSkipException
from airflow.sdk import dag, task
from airflow.timetables.trigger import CronTriggerTimetable

PROJECT = "/opt/project"
ADDRESS = "http://rayflow-head-svc:8265"
FINAL = {3: "Held back", 4: "The budget is used up", 143: "Cancelled"}  # not to be retried
BUSY = 75


@dag(
    schedule=CronTriggerTimetable("0 2 * * *", timezone="UTC"),
    start_date=datetime(2026, 1, 1, tzinfo=UTC),
    catchup=False,
    max_active_runs=1,
)
def rayflow_nightly():
    # A retry finds the job if it is still running, and resumes it if it is not.
    @task(retries=2, retry_delay=timedelta(minutes=10))
    def refresh(dag_run=None) -> str:
        import contextlib

        import rayflow

        with contextlib.chdir(PROJECT):  # where the configuration's paths and modules are
            day = dag_run.run_after.date().isoformat()  # the planned day, also for a late run
            job = rayflow.submit("refresh.yaml", ["@compute.yaml"], address=ADDRESS, date=day)
            code = job.wait(follow=True).exit_status
        if code == BUSY:
            raise AirflowSkipException("Another refresh is running.")
        if code in FINAL:
            raise AirflowFailException(f"{FINAL[code]}: see {job.root}/report.html")
        if code:
            raise RuntimeError(f"Job {job.id} failed with exit code {code}.")
        return job.root

    refresh()


rayflow_nightly()
