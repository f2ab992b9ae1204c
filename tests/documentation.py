"""Checks the links, anchors, paths and test names in all Markdown files."""

# test: default; documentation

import os
import re
import unittest
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
TOP_FOLDERS = r"(?:node|control|docs|examples|scripts|tests|\.ci|\.cargo)"
TEST_NAME = r"`(?:\w+::)*([a-z0-9]+(?:_[a-z0-9]+){3,})`"
SEARCH_TERMS = [
    "failover",
    "replica",
    "eviction",
    "autoscaling",
    "rate limit",
    "connection pool",
    "migration",
    "rollback",
    "backup",
    "point-in-time recovery",
]


def repository_files():
    for folder, folders, names in os.walk(ROOT):
        folders[:] = [name for name in folders if name not in ("target", ".git", ".rung")]
        yield from (Path(folder, name) for name in names)


FILES = sorted(repository_files())
PAGES = [path for path in FILES if path.suffix == ".md"]


def prose(page):
    """The text of a page, with its fenced code blocks replaced by empty lines."""
    fenced = re.compile(r"^ *(```+).*?^ *\1", re.MULTILINE | re.DOTALL)
    return fenced.sub(lambda block: "\n" * block[0].count("\n"), page.read_text())


def place(page, match):
    line = match.string.count("\n", 0, match.start()) + 1
    return f"{page.relative_to(ROOT)}:{line}"


def anchors(page):
    """The anchors that GitHub generates for the headings, and explicit ones."""
    found = set(re.findall(r'<a (?:id|name)="([^"]+)"', prose(page)))
    for heading in re.findall(r"^#+ +(.*?) *$", prose(page), re.MULTILINE):
        heading = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading)
        anchor = base = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
        number = 0
        while anchor in found:
            number += 1
            anchor = f"{base}-{number}"
        found.add(anchor)
    return found


def broken_links(page):
    text = re.sub(r"`[^`\n]*`", "", prose(page))
    pattern = r'\]\(([^)\s]+)[^)]*\)|^\[[^]^]+\]: +(\S+)|<[^>]* (?:src|href)="([^"]+)"'
    for match in re.finditer(pattern, text, re.MULTILINE):
        link = match[match.lastindex]
        if re.match(r"[a-z]+:", link):
            continue
        path, _, anchor = unquote(link).partition("#")
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or not target.is_relative_to(ROOT):
            yield f"{place(page, match)}: no file {link}"
        elif anchor and target.suffix == ".md" and anchor not in anchors(target):
            yield f"{place(page, match)}: no heading {link}"


def is_generated(path):
    """Build output, and the files in `control/` of a node's data directory."""
    in_data = re.fullmatch(r"control/(?!src|tests)[\w-]*/?", path)
    return in_data or re.match(r"tests/fuzz/(target|artifacts)\b", path)


def missing_paths(page):
    """Paths from the top of the repository or the page's folder, and names of Rust files."""
    pattern = rf"(?<![\w/.$~-])(?:\./)?({TOP_FOLDERS}/[\w./*-]*[\w/*]|\w[\w/-]*\.rs)(?![\w<{{])"
    text = page.read_text()
    for code in re.finditer(r"(```+).*?\1|`[^`]+`", text, re.DOTALL):
        for match in re.compile(pattern).finditer(text, code.start(), code.end()):
            path = match[1]
            exists = any(any(base.glob(path.rstrip("/"))) for base in (ROOT, page.parent))
            is_suffix = any(str(file).endswith("/" + path) for file in FILES)
            if not (exists or is_suffix or is_generated(path)):
                yield f"{place(page, match)}: no path {path}"


class Documentation(unittest.TestCase):
    def assert_none(self, problems):
        if problems:
            self.fail("\n" + "\n".join(problems))

    def test_relative_links_and_anchors_resolve(self):
        self.assert_none([problem for page in PAGES for problem in broken_links(page)])

    def test_named_paths_exist(self):
        self.assert_none([problem for page in PAGES for problem in missing_paths(page)])

    def test_the_tests_of_the_invariants_exist(self):
        sources = "\n".join(path.read_text() for path in FILES if path.suffix == ".rs")
        # Any function, because macros generate some tests from plain functions.
        tests = set(re.findall(r"\bfn (\w+)", sources))
        page = (ROOT / "docs/design/invariants.md").read_text()
        named = re.findall(TEST_NAME, page)
        self.assertGreater(len(named), 10)
        self.assert_none([f"no test {name}" for name in named if name not in tests])

    def test_each_invariant_has_a_test_that_ci_runs(self):
        sources = "\n".join(path.read_text() for path in FILES if path.suffix == ".rs")
        ignored = set(re.findall(r"(?:#\[ignore|// test: (?:long|citus).*\n).*\s+fn (\w+)", sources))
        problems = []
        for row in (ROOT / "docs/design/invariants.md").read_text().splitlines():
            cell = row.rpartition(" | ")[2]
            named = set(re.findall(TEST_NAME, cell))
            for file in re.findall(r"`(tests/tests/\S+\.rs)`", cell):
                text = (ROOT / file).read_text()
                named |= set(re.findall(r"#\[test]\s+(?:#.*\s+)?fn (\w+)", text))
            if named and named <= ignored and "Unit tests" not in cell:
                problems.append(f"only long tests: {row}")
        self.assert_none(problems)

    def test_search_terms_lead_to_a_heading_or_table_row(self):
        manual = [page for page in PAGES if page.is_relative_to(ROOT / "docs")]
        lines = [line.lower() for page in manual for line in prose(page).splitlines()]
        entries = "\n".join(line for line in lines if line.startswith(("#", "|")))
        self.assert_none([term for term in SEARCH_TERMS if term not in entries])


if __name__ == "__main__":
    unittest.main()
