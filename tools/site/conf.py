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
extensions = ["myst_parser", "sphinx.ext.autodoc"]
myst_heading_anchors = 4
smartquotes = False  # would turn --option into a dash

# Docstrings write `name` for code, which becomes a link if the reference has that name.
default_role = "py:obj"
suppress_warnings = ["ref.python"]  # a type such as `bytes` is also the name of attributes
autodoc_default_options = {"member-order": "bysource"}
autodoc_preserve_defaults = True
python_maximum_signature_line_length = 88
toc_object_entries_show_parents = "hide"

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
# Members without an underscore that only the package's own classes use.
FOR_THE_PACKAGE = re.compile(r"\. (For (cursors|scripts|`[\w.]+`)|Private)\.$")
INTERNAL = {
    *("after_fork", "close_others", "connection_targets", "connection_tls", "count_changes"),
    *("give_back", "projection", "send", "throw", "undo"),
}


def add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """Add a hidden `toctree` for each table whose rows begin with a link to a page."""
    if page not in CONTENTS_PAGES:
        return
    for caption, rows in CONTENTS_TABLE.findall(source[0]):
        entries = "".join(f"{title} <{path}>\n" for title, path in CONTENTS_ROW.findall(rows))
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}```\n"


def repair_docstring(_app: Sphinx, *arguments: Any) -> None:
    """Turn the lines of a docstring into valid reStructuredText."""
    lines: list[str] = arguments[-1]
    # Python strips the indentation of an example if no text follows it.
    if len(lines) > 1 and lines[0].endswith("::") and not "".join(lines[1:]).startswith(" "):
        lines[1:] = [f"    {line}" if line else line for line in lines[1:]]
    lines[:] = [line.replace(" *.", r" \*.") for line in lines]


def skip_internal(_app: Sphinx, kind: str, name: str, member: object, *_: object) -> bool | None:
    """Leave out internal and deprecated members, stubs that only raise, and exception aliases."""
    is_internal = name in INTERNAL or FOR_THE_PACKAGE.search(member.__doc__ or "")
    is_alias = kind == "class" and isinstance(member, type)
    is_stub = (member.__doc__ or "").startswith("Raise NotSupportedError")
    is_deprecated = getattr(member, "__module__", None) == "dqlite._compat"
    return True if is_internal or is_alias or is_stub or is_deprecated else None


def setup(app: Sphinx) -> dict[str, Any]:
    """Register the hooks. Sphinx calls this."""
    app.connect("source-read", add_navigation)
    app.connect("autodoc-process-docstring", repair_docstring)
    app.connect("autodoc-skip-member", skip_internal)
    return {"parallel_read_safe": True}
