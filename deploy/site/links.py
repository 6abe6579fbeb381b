"""Fails if a link within the built site leads to no file or to no heading: links.py DIRECTORY."""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: set[str] = set()
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.add(value)


def main(site: Path) -> None:
    pages = {file: Page(file) for file in site.rglob("*.html")}
    problems = [] if pages else [f"{site} has no pages"]
    for file, page in pages.items():
        for url in map(urlsplit, page.links):
            if url.scheme or url.netloc:
                continue
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            if not target.is_file() or (target in pages and unquote(url.fragment) not in pages[target].anchors):
                problems.append(f"{file.relative_to(site)} has a broken link to {url.geturl()}")
    if problems:
        sys.exit("\n".join(sorted(problems)))


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
