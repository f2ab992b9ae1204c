"""Writes man pages from the output of --help: one per program and one per top-level command.

Usage: man_pages.py MAN_DIR VERSION SECTION:PROGRAM...
"""

import gzip
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

HEADING = re.compile(r"[A-Z][A-Za-z ,]{0,40}:")
COMMAND = re.compile(r"  ([a-z][a-z0-9-]*)  +\S")


def read_help(command: list[str]) -> str:
    return subprocess.run(
        [*command, "--help"], check=True, stdout=subprocess.PIPE, encoding="utf-8", timeout=60
    ).stdout


def subcommands(text: str) -> list[str]:
    """Returns the commands that are listed between the usage line and the options."""
    listing = text.partition("\nUsage:")[2].partition("\nOptions:")[0]
    names = [match[1] for line in listing.splitlines() if (match := COMMAND.match(line))]
    return [name for name in names if name != "help"]


def escape(text: str) -> str:
    for plain, roff in (("\\", r"\e"), ("-", r"\-"), ("'", r"\(aq"), ("`", r"\(ga")):
        text = text.replace(plain, roff)
    return r"\&" + "".join(c if c.isascii() else rf"\[u{ord(c):04X}]" for c in text)


def body(text: str, heading: str) -> Iterator[str]:
    """Converts help text. Paragraphs are refilled, and indented lines keep their layout."""
    for block in re.split(r"\n\n+(?=\S)", text.strip()):
        lines = block.splitlines()
        if lines[0].startswith("Usage: "):
            yield from (".PP", ".nf", *(rf"\fB{escape(line)}\fR" for line in lines), ".fi")
            continue
        yield f"{heading} {lines.pop(0)[:-1]}" if HEADING.fullmatch(lines[0]) else ".PP"
        for line in lines:
            yield from (".nf", escape(line), ".fi") if line.startswith(" ") else (escape(line),)


def nested(command: list[str], text: str) -> Iterator[str]:
    for name in subcommands(text):
        child = [*command, name]
        child_text = read_help(child)
        yield ".SH " + escape(" ".join([Path(child[0]).name, *child[1:]]))
        yield from body(child_text, ".SS")
        yield from nested(child, child_text)


def write_pages(directory: Path, version: str, section: str, command: list[str]) -> None:
    name = "-".join([Path(command[0]).name, *command[1:]])
    text = read_help(command)
    summary, _, rest = text.partition("\n\n")
    date = time.strftime("%Y-%m-%d", time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"])))
    lines = [f'.TH {name.upper()} {section} {date} "Rung {version.partition("+")[0]}" "Rung manual"']
    lines += [".SH NAME", rf"{name} \- {escape(' '.join(summary.split()))}"]
    lines += [".SH DESCRIPTION", *body(rest, ".SS")]
    related = [page for page in ("ctl(1)", "rungd(8)") if page != f"{name}({section})"]
    if len(command) > 1:
        lines += nested(command, text)
    else:
        for child in subcommands(text):
            write_pages(directory, version, section, [*command, child])
            related.append(f"{name}-{child}({section})")
    lines += [".SH SEE ALSO", ".nh", ".ad l", escape(", ".join(related)), ""]
    path = directory / f"man{section}" / f"{name}.{section}.gz"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress("\n".join(lines).encode(), mtime=0))


def main() -> None:
    directory, version, *programs = sys.argv[1:]
    for entry in programs:
        section, _, program = entry.partition(":")
        write_pages(Path(directory), version, section, [program])


if __name__ == "__main__":
    main()
