"""The manual as a site, built by Sphinx from the pages where they lie: bash .site/build.sh"""

import re
import shutil
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
NAVIGATION = {
    "Start": "install classify-a-table train-on-a-reward train-an-agent run-a-week-of-nights learn-from-ratings train-on-gpus",
    "Decide": "choose-a-method come-from-trl evidence limits-and-security",
    "Prepare": "configure-a-project bring-data choose-a-model sample-responses use-tools",
    "Score": "write-a-reward verify-answers judge-responses train-a-reward-model",
    "Train": "train train-in-rounds read-the-verdict",
    "Use the result": "use-the-model compare-models inspect-and-resume troubleshoot",
    "Scale": "run-on-a-cluster size-a-cluster set-up-a-cluster",
    "Run every night": "refresh-nightly schedule-and-notify",
    "Reference": "REFERENCE extend-in-python UPGRADING ARCHITECTURE contribute",
}
API = """
## Functions and classes

```{eval-rst}
.. automodule:: rayflow
   :members:
```
"""

project = html_title = "rayflow"
root_doc = "README"
include_patterns = ["README.md", "rayflow/docs/*.md", "jobs/studies/*/tables.md"]
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_heading_anchors = 4
myst_enable_extensions = ["dollarmath"]
myst_dmath_allow_space = myst_dmath_allow_digits = False
# Examples have ".." in place of values, and the studies' generated tables have no title.
suppress_warnings = ["misc.highlighting_failure", "myst.header"]
smartquotes = False  # it would turn --set into a dash
default_role = "code"
autodoc_typehints = "none"
html_theme = "furo"
html_show_copyright = html_copy_source = False


def complete(app: Any, page: str, source: list[str]) -> None:
    """Add what only the site has. A link to a directory has no page, and becomes text."""

    def link(found: re.Match[str]) -> str:
        return found[1] if (ROOT / page).parent.joinpath(found[2]).is_dir() else found[0]

    source[0] = re.sub(r"\[([^]\n]+)\]\(([^)#:\s]+)\)", link, source[0])
    if page.endswith("/tables"):  # its study links to it
        source[0] = f"---\norphan: true\n---\n# Tables: {page.split('/')[-2]}\n\n{source[0]}"
    if page == "rayflow/docs/extend-in-python":
        source[0] += API
    for caption, pages in NAVIGATION.items() if page == root_doc else ():
        paths = (f"rayflow/docs/{name}" for name in pages.split())
        source[0] += "\n".join(["\n```{toctree}", f":caption: {caption}", ":hidden:", *paths, "```\n"])


def add_index(app: Any, error: Exception | None) -> None:
    if error is None:
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")


def setup(app: Any) -> None:
    app.connect("source-read", complete)
    app.connect("build-finished", add_index)
