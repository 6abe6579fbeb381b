"""Checks that docs/clients.md and docs/outbox.md show exactly the lines that the recipes run.

In this directory, those lines stand between the comments `manual: begin` and `manual: end`. They are compared
paragraph by paragraph with the pages' blocks of code, so one block can join lines from several places.
Blocks of SQL and of shell commands are left out, because outbox/test_recipes.py takes them from the page.
"""

import re
import sys
from collections.abc import Iterable
from pathlib import Path
from textwrap import dedent

HERE = Path(__file__).resolve().parent
PAGES = ["docs/clients.md", "docs/outbox.md"]
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
MARKED = re.compile(r"manual: begin\n(.*?)^[^\n]*manual: end$", re.DOTALL | re.MULTILINE)


def paragraphs(blocks: Iterable[str]) -> set[str]:
    return {paragraph.strip() for block in blocks for paragraph in dedent(block.expandtabs(4)).strip().split("\n\n")}


blocks = [block for page in PAGES for block in BLOCK.findall((HERE / "../../.." / page).read_text())]
shown = paragraphs(code for language, code in blocks if language not in ("sql", "sh"))
sources = [file.read_text() for file in HERE.rglob("*.*") if file.is_file() and file.suffix != ".pyc"]
tested = paragraphs(block for source in sources for block in MARKED.findall(source))
for paragraph in sorted(shown - tested):
    print(f"The manual shows these lines, but no recipe has them:\n{paragraph}\n", file=sys.stderr)
for paragraph in sorted(tested - shown):
    print(f"A recipe has these lines, but neither {' nor '.join(PAGES)} shows them:\n{paragraph}\n", file=sys.stderr)
sys.exit(shown != tested)
