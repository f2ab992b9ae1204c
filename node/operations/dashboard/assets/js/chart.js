// `<rung-chart>`: a graph of some series, drawn by uPlot. Its legend shows the values at the
// cursor, which the pointer and the arrow keys move. Dragging selects a period.

import { annotate, describe, isDrawn } from "./annotations.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { between, linkHere } from "./route.js";
import { color, themeName } from "./theme.js";

const HEIGHT = 168;
const FONT = "11px system-ui, sans-serif";
const DAY_MS = 86_400_000;

const colorName = (line, index) => line.color ?? `series-${index % 8}`;

class Chart extends HTMLElement {
  #head = document.createElement("div");
  #area = document.createElement("div");
  #foot = document.createElement("div");
  #resizes = new ResizeObserver(() => this.#plot?.setSize(this.#size()));
  #model;
  #plot;
  #shape;

  connectedCallback() {
    Object.assign(this.#area, { className: "plot", tabIndex: 0, role: "img", onkeydown: (event) => this.#onKey(event) });
    this.#area.onblur = () => this.#plot?.setCursor({ left: -10, top: -10 });
    this.append(this.#head, this.#area, this.#foot);
    this.#resizes.observe(this.#area);
  }

  disconnectedCallback() {
    this.#resizes.disconnect();
    this.#plot?.destroy();
    this.#plot = this.#shape = null;
  }

  set model(model) {
    const isNew = model.history !== this.#model?.history;
    this.#model = model;
    const { history, lines } = model;
    const shape = JSON.stringify([themeName(), lines.map((line) => line.name)]);
    const length = Math.ceil((history.end_ms - history.start_ms) / history.step_ms);
    // A value covers a whole step, so it is drawn at the step's middle.
    const times = Array.from({ length }, (_, index) => history.start_ms + (index + 0.5) * history.step_ms);
    const data = [times, ...lines.map((line) => line.values)];
    if (shape !== this.#shape) {
      this.#plot?.destroy();
      this.#plot = lines.length ? new uPlot(this.#options(), data, this.#area) : null;
      this.#shape = shape;
    } else if (isNew) {
      this.#plot?.setData(data);
    }
    this.#area.classList.toggle("no-data", !lines.length);
    this.#showLegend();
  }

  #size() {
    return { width: this.#area.clientWidth || 300, height: HEIGHT };
  }

  #options() {
    const { lines, showsIncidents } = this.#model;
    const { unit } = lines[0];
    const axis = { stroke: color("muted"), font: FONT, ticks: { show: false } };
    const wholeSteps = [1, 10, 100, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8].flatMap((it) => [it, 2 * it, 5 * it]);
    const byteSteps = Array.from({ length: 50 }, (_, power) => 2 ** power);
    const incrs = { count: wholeSteps, bytes: byteSteps, bytes_per_second: byteSteps }[unit];
    const values = (_, ticks) => ticks.map((tick) => (tick ? (format.byUnit[unit] ?? format.number)(tick) : "0"));
    return {
      ...this.#size(),
      ms: 1,
      padding: [18, 26, 0, 0],
      legend: { show: false },
      cursor: { y: false, sync: { key: "page" }, drag: { x: true, setScale: false, dist: 8 }, points: { size: 6 } },
      scales: {
        x: { range: () => [this.#model.history.start_ms, this.#model.history.end_ms] },
        y: { range: (_, min, max) => [Math.min(0, min), unit === "ratio" ? Math.min(1, max * 1.15 || 0.05) : max * 1.15 || 1] },
      },
      axes: [
        { ...axis, size: 26, space: 64, grid: { show: false }, values: timeLabels },
        { ...axis, size: 58, space: 26, grid: { stroke: color("line"), width: 1 }, values, ...(incrs && { incrs }) },
      ],
      series: [{}, ...lines.map((line, index) => ({
        stroke: color(colorName(line, index)),
        fill: lines.length <= 2 && !showsIncidents ? color(colorName(line, index), 0.1) : undefined,
        width: 1.5,
        points: { show: false, filter: isolatedPoints, size: 4, fill: color(colorName(line, index)) },
      }))],
      hooks: {
        draw: [(plot) => annotate(plot, this.#model)],
        setCursor: [() => this.#showLegend()],
        setSelect: [(plot) => this.#select(plot)],
      },
    };
  }

  #select(plot) {
    const { left, width } = plot.select;
    plot.setSelect({ width: 0, height: 0 }, false);
    if (width < 8 || !this.matches(":hover")) return;
    location.hash = linkHere(between(plot.posToVal(left, "x"), plot.posToVal(left + width, "x")));
  }

  #onKey(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step || !this.#plot || event.altKey) return;
    event.preventDefault();
    const times = this.#plot.data[0];
    const index = (this.#plot.cursor.idx ?? times.length) + step * (event.shiftKey ? 10 : 1);
    this.#plot.setCursor({ left: this.#plot.valToPos(times[Math.max(0, Math.min(times.length - 1, index))], "x"), top: 10 });
  }

  #showLegend() {
    const { title, lines, history } = this.#model;
    const index = this.#plot?.cursor.idx;
    const at = index == null ? null : history.start_ms + index * history.step_ms;
    const texts = lines.map(({ values, unit }) =>
      (format.byUnit[unit] ?? format.number)(index == null ? (values.at(-1) ?? values.at(-2)) : values[index]));
    const perPixel = (history.end_ms - history.start_ms) / this.#size().width;
    const notes = at == null ? [] : describe(history, at, Math.max(history.step_ms, 6 * perPixel));
    patch(this.#head, h("div.chart-head", h("h3", title), at != null && h("span.muted", [format.time(at), ...notes].join(" · "))));
    patch(this.#foot, h("ul.legend", lines.map((line, place) =>
      h("li", h("span.swatch", { style: { background: `var(--${colorName(line, place)})` } }), line.name, h("b", texts[place])))));
    const marks = history.markers.filter(isDrawn).slice(-5).map((it) => `${format.time(it.at_ms)} ${it.message}`);
    this.#area.ariaLabel = [title, ...lines.map((line, place) => `${line.name} ${texts[place]}`), ...marks].join("; ");
  }
}

function timeLabels(plot, ticks, _axis, _space, step) {
  const isLong = plot.scales.x.max - plot.scales.x.min > DAY_MS;
  return ticks.map((tick) => {
    const clock = format.clock(tick);
    if (step >= DAY_MS || (isLong && clock === "00:00:00")) return format.day(tick);
    return step < 60_000 ? clock : clock.slice(0, 5);
  });
}

/** A value between two gaps has no line, so it needs a point. */
function isolatedPoints(plot, series) {
  const values = plot.data[series];
  const indexes = [...values.keys()].filter((it) => values[it] != null && values[it - 1] == null && values[it + 1] == null);
  return indexes.length ? indexes : null;
}

customElements.define("rung-chart", Chart);
