"""Sphinx configuration of `make docs`: the Markdown files of the repository as a static site.

The sources stay readable without Sphinx, so they contain no `toctree`. The navigation is made from
their tables of contents instead.
"""

import re
from typing import Any

from sphinx.application import Sphinx

import dqlite

project = "dqlite"
release = dqlite.__version__

root_doc = "README"
include_patterns = ["*.md", "docs", "docs/**", "bench", "bench/README.md"]
include_patterns += ["examples", "examples/README.md"]
exclude_patterns = [".*", "target"]
extensions = ["myst_parser"]
myst_heading_anchors = 4
smartquotes = False  # would turn --option into a dash

html_theme = "furo"
html_title = f"dqlite {release}"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_show_search_summary = False  # a browser refuses to fetch the excerpts from local files
html_copy_source = False
html_show_copyright = False

CONTENTS_PAGES = {"README", "docs/api/index"}
CONTENTS_TABLE = re.compile(r"^\| (.+?) \|.*\n\|[-|]+\n((?:\| \[.*\n)+)", re.MULTILINE)
CONTENTS_ROW = re.compile(r"^\| \[(.+?)\]\((.+?)\.md\)", re.MULTILINE)


def add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Add a hidden `toctree` for each table whose rows begin with a link to a page."""
    if page not in CONTENTS_PAGES:
        return
    for caption, rows in CONTENTS_TABLE.findall(source[0]):
        entries = "".join(f"{title} <{path}>\n" for title, path in CONTENTS_ROW.findall(rows))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}```\n"


def setup(app: Sphinx) -> dict[str, Any]:
    """Register the hook. Sphinx calls this."""
    app.connect("source-read", add_navigation)
    return {"parallel_read_safe": True}
