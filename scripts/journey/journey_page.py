"""The page of journey.sh: what visitors met over time, with the steps marked."""

from __future__ import annotations

import html
import statistics
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from journey import Rung
    from visitors import Visit, Visitors

WIDTH, HEIGHT, LEFT, TOP = 960, 150, 56, 22
STYLE = """
:root { color-scheme: light dark; --line: #0b6e4f; --late: #b26a00; --bad: #c0392b; --soft: #8884; }
body { font: 16px/1.5 system-ui, sans-serif; max-width: 1060px; margin: 2rem auto; padding: 0 1rem; }
h1 { font-size: 1.6rem; margin-bottom: .2rem; } h2 { font-size: 1rem; margin: 1.4rem 0 .2rem; }
svg { width: 100%; height: auto; display: block; } svg text { font: 11px system-ui, sans-serif; fill: currentColor; }
table { border-collapse: collapse; margin-top: 1.5rem; width: 100%; }
th, td { text-align: left; padding: .35rem .8rem .35rem 0; border-top: 1px solid var(--soft); vertical-align: top; }
td.number, th.number { text-align: right; font-variant-numeric: tabular-nums; } code { font-size: .85em; display: block; }
.key { display: inline-block; width: 1.2em; height: 3px; vertical-align: middle; margin: 0 .3em 0 .8em; }
"""


def by_second(visits: list[Visit], begun: float, seconds: int) -> list[list[Visit]]:
    found: list[list[Visit]] = [[] for _ in range(seconds)]
    for visit in visits:
        at = int(visit.at + visit.took - begun)
        if 0 <= at < seconds:
            found[at].append(visit)
    return found


def share(values: list[float], part: float) -> float:
    return sorted(values)[min(len(values) - 1, int(part * len(values)))] if values else 0.0


def plot(lines: list[tuple[str, list[float]]], marks: list[float], unit: str) -> str:
    """Lines over the seconds, each with its colour, and the steps as upright ones."""
    seconds = max(len(values) for _, values in lines)
    top = max(max(values, default=0) for _, values in lines) or 1.0
    across = (WIDTH - LEFT - 8) / max(seconds - 1, 1)
    out = [f'<svg viewBox="0 0 {WIDTH} {HEIGHT + TOP + 18}" role="img">']
    for part in (0.0, 0.5, 1.0):
        y = TOP + HEIGHT * (1 - part)
        out.append(f'<line x1="{LEFT}" x2="{WIDTH}" y1="{y:.1f}" y2="{y:.1f}" stroke="var(--soft)"/>')
        out.append(f'<text x="{LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{top * part:.0f}{unit}</text>')
    for number, at in enumerate(marks, 1):
        x = LEFT + at * across
        out.append(f'<line x1="{x:.1f}" x2="{x:.1f}" y1="{TOP}" y2="{TOP + HEIGHT}" '
                   'stroke="currentColor" stroke-dasharray="2 3" opacity=".6"/>')
        out.append(f'<text x="{x:.1f}" y="{TOP - 7}" text-anchor="middle">{number}</text>')
    for color, values in lines:
        points = " ".join(f"{LEFT + at * across:.1f},{TOP + HEIGHT * (1 - value / top):.1f}"
                          for at, value in enumerate(values))
        out.append(f'<polyline points="{points}" fill="none" stroke="var(--{color})" stroke-width="1.8"/>')
    for second in range(0, seconds, 20):
        out.append(f'<text x="{LEFT + second * across:.1f}" y="{TOP + HEIGHT + 14}" text-anchor="middle">{second} s</text>')
    return "\n".join([*out, "</svg>"])


def bars(series: list[tuple[str, list[float]]]) -> str:
    """A group of bars for each step, each labelled with its value."""
    top, steps = max(max(values) for _, values in series), len(series[0][1])
    across = WIDTH / steps
    width = across * 0.7 / len(series)
    out = [f'<svg viewBox="0 0 {WIDTH} {HEIGHT + TOP + 18}" role="img">']
    for index, (color, values) in enumerate(series):
        for step, value in enumerate(values):
            x, height = (step + 0.15) * across + index * width, HEIGHT * value / top
            y = TOP + HEIGHT - height
            out.append(f'<rect x="{x:.1f}" y="{y:.1f}" width="{width - 2:.1f}" height="{height:.1f}" fill="var(--{color})"/>')
            out.append(f'<text x="{x + width / 2 - 1:.1f}" y="{y - 4:.1f}" text-anchor="middle">{value:.{int(value < 10)}f}</text>')
    for step in range(steps):
        out.append(f'<text x="{(step + 0.5) * across:.1f}" y="{TOP + HEIGHT + 14}" text-anchor="middle">step {step + 1}</text>')
    return "\n".join([*out, "</svg>"])


def settled_plots(rungs: list[Rung]) -> list[tuple[str, str]]:
    visitors = [(color, [rung.experiences[who] for rung in rungs]) for who, color in [("near", "line"), ("far", "late")]]
    legend = "median in ms for a visitor near the first server (green) and a far one (orange)"
    return [
        (f"A page: {legend}", bars([(color, [it.page_ms for it in steps]) for color, steps in visitors])),
        (f"A write: {legend}", bars([(color, [it.write_ms for it in steps]) for color, steps in visitors])),
        ("CPU time of all nodes per request, in ms", bars([("soft", [rung.cpu_ms for rung in rungs])])),
    ]


def row(number: int, rung: Rung, visits: list[Visit]) -> str:
    failed = sum(1 for visit in visits if visit.problem)
    slowest = max((visit.took for visit in visits), default=0.0) * 1000
    commands = "".join(f"<code>{html.escape(command)}</code>" for command in rung.commands)
    figures = [f"{rung.took:.1f} s", str(len(visits)), str(failed), f"{slowest:.0f} ms"]
    cells = "".join(f'<td class="number">{figure}</td>' for figure in figures)
    return f'<tr><td class="number">{number}</td><td>{html.escape(rung.title)}{commands}</td>{cells}</tr>'


COLORS = {"line": "#0b6e4f", "late": "#b26a00", "bad": "#c0392b", "soft": "#dddddd"}
PICTURE = """
svg { color: #222; }
text { font: 11px system-ui, sans-serif; fill: currentColor; } .title { font-size: 14px; font-weight: 600; }
"""


def write_picture(path: str, rungs: list[Rung], plots: list[tuple[str, str]], summary: str) -> None:
    """The plots and the steps as one picture, for a README."""
    step = HEIGHT + TOP + 50
    top = 46 + step * len(plots)
    height = top + 18 * ((len(rungs) + 1) // 2) + 10
    out = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH + 16} {height}"><style>{PICTURE}</style>',
           f'<rect width="{WIDTH + 16}" height="{height}" rx="6" fill="#fff"/>',
           f'<text class="title" x="12" y="24">{html.escape(summary)}</text>']
    for number, (title, drawn) in enumerate(plots):
        y = 46 + number * step
        # Not all that show pictures know variables.
        for name, color in COLORS.items():
            drawn = drawn.replace(f"var(--{name})", color)
        placed = drawn.replace("<svg ", f'<svg x="4" y="{y + 4}" width="{WIDTH}" height="{HEIGHT + TOP + 18}" ', 1)
        out += [f'<text x="12" y="{y}">{html.escape(title)}</text>', placed]
    for number, rung in enumerate(rungs):
        x, y = 12 + (number % 2) * WIDTH // 2, top + 18 * (number // 2)
        out.append(f'<text x="{x}" y="{y}">{number + 1}. {html.escape(rung.title)}</text>')
    with open(path, "w", encoding="utf-8") as file:
        file.write("\n".join([*out, "</svg>\n"]))


def write_page(path: str, rungs: list[Rung], visitors: Visitors, missing: int, picture: str = "") -> None:
    begun = rungs[0].began
    end = max(visit.at + visit.took for visit in visitors.visits)
    seconds = by_second(visitors.visits, begun, int(end - begun) + 1)
    took = [[visit.took * 1000 for visit in visits] for visits in seconds]
    marks = [rung.began - begun for rung in rungs]
    failed = [float(sum(1 for visit in visits if visit.problem)) for visits in seconds]
    rate = plot([("line", [float(len(visits)) for visits in seconds]), ("bad", failed)], marks, "")
    late = plot([("line", [statistics.median(one) if one else 0.0 for one in took]),
                 ("late", [share(one, 0.99) for one in took])], marks, " ms")
    ends = [rung.began for rung in rungs[1:]] + [end + 1]
    rows = "\n".join(
        row(number, rung, [visit for visit in visitors.visits if rung.began <= visit.at < until])
        for number, (rung, until) in enumerate(zip(rungs, ends, strict=True), 1)
    )
    summary = (f"{len(visitors.visits)} requests, {int(sum(failed))} failed. "
               f"{len(visitors.written)} rows written and acknowledged, {missing} lost.")
    stale = sum(it.stale for rung in rungs for it in rung.experiences.values())
    summary += f" {stale} pages missed the visitor's own write."
    plots = settled_plots(rungs)
    settled = "\n".join(f"<h2>{title}</h2>\n{drawn}" for title, drawn in plots)
    if picture:
        write_picture(picture, rungs, plots, summary)
    with open(path, "w", encoding="utf-8") as file:
        file.write(f"""<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>Rung: from one server to three data centers</title><style>{STYLE}</style>
<h1>From one server to three data centers, while it is visited</h1>
<p>{summary}</p>
{settled}
<h2>Requests a second<span class="key" style="background:var(--line)"></span>answered
<span class="key" style="background:var(--bad)"></span>failed</h2>
{rate}
<h2>How long they took<span class="key" style="background:var(--line)"></span>median
<span class="key" style="background:var(--late)"></span>99 of 100</h2>
{late}
<table><tr><th class="number"></th><th>Step</th><th class="number">took</th><th class="number">requests</th>
<th class="number">failed</th><th class="number">slowest</th></tr>
{rows}
</table></html>
""")
