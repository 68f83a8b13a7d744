"""The manual as a site, built by Sphinx from the pages where they lie: bash .site/build.sh"""

import re
import shutil
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
NAVIGATION = {
    "Guides": "jobs/guides/table jobs/guides/reward jobs/guides/nights jobs/guides/ratings",
    "Start": """rayflow/ARCHITECTURE jobs/README rayflow/starts/README jobs/choosing rayflow/workflows/generation/README
        jobs/serving jobs/from_trl_and_verl rayflow/pipeline/TROUBLESHOOTING""",
    "Bring data and a model": """rayflow/sources/README rayflow/sources/given rayflow/models/README
        rayflow/models/chat/README rayflow/engines/README rayflow/endpoints/README""",
    "Score responses": """rayflow/rewards/README rayflow/rewards/verifiers/README rayflow/rewards/verifiers/code
        rayflow/rewards/verifiers/constraints rayflow/rewards/verifiers/tool_call rayflow/rewards/judge/README
        rayflow/workflows/check_judge/README rayflow/rewards/feedback rayflow/rewards/guards
        rayflow/rewards/by_task rayflow/rewards/chain""",
    "Train": """rayflow/training/search rayflow/selection/README rayflow/losses/README rayflow/losses/custom
        rayflow/training/README rayflow/training/lora rayflow/training/memory rayflow/training/passes
        rayflow/training/saved_models rayflow/rounds/README""",
    "Inspect a result": """rayflow/pipeline/README rayflow/viewer/README rayflow/evaluation/README
        rayflow/study/README""",
    "Scale": """cluster/README cluster/gpus rayflow/pipeline/CAPACITY rayflow/pipeline/executors
        cluster/submit cluster/kubernetes cluster/images cluster/slurm cluster/monitoring cluster/security
        rayflow/storage/README""",
    "Run every night": """rayflow/workflows/refresh/README rayflow/workflows/refresh/data rayflow/workflows/refresh/continual
        rayflow/schedule/README rayflow/notifications/README""",
    "Reference": """rayflow/config/README rayflow/config/REFERENCE rayflow/python rayflow/PLUGINS
        rayflow/UPGRADING""",
    "Evidence": """jobs/studies/README jobs/studies/*/README tests/benchmarks/README""",
    "Contribute": """tests/README tests/public_data""",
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
include_patterns = [
    "README.md",
    *(f"{top}/{pages}" for top in ("rayflow", "jobs", "cluster", "tests") for pages in ("*.md", "**/*.md")),
]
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
    if page == "rayflow/python":
        source[0] += API
    for caption, pages in NAVIGATION.items() if page == root_doc else ():
        source[0] += "\n".join(
            ["\n```{toctree}", f":caption: {caption}", ":hidden:", ":glob:", *pages.split(), "```\n"]
        )


def add_index(app: Any, error: Exception | None) -> None:
    if error is None:
        shutil.copy(app.outdir / "README.html", app.outdir / "index.html")


def setup(app: Any) -> None:
    app.connect("source-read", complete)
    app.connect("build-finished", add_index)
