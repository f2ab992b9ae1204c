// Reads the metric history, and turns it into graphs.

import { queryString } from "./api.js";
import "./chart.js";
import { h } from "./dom.js";
import { RANGES, period } from "./route.js";
import { can } from "./session.js";
import { read } from "./store.js";
import { forbidden, loaded } from "./ui.js";

const MAX_LINES = 8;
const MIN_STEPS = 6;
/** Charts compare histories by identity. */
const trimmed = new WeakMap();

/** The history of the selected period, or of the `last` milliseconds. */
export function readHistory(metrics, { app, node, by, last } = {}) {
  const selected = last ? { last } : period();
  const readRange = (range) => {
    const everyMs = range.last <= 3_600_000 ? 10_000 : 60_000;
    return read(`history${queryString({ metrics: metrics.join(), app, node, by, ...range })}`, { everyMs });
  };
  if (!selected.last) return readRange(selected);
  const whole = trim(readRange({ last: selected.last }));
  // A shorter range has a finer resolution, so a young cluster gets more than a few points.
  const shorter = whole.value && Object.values(RANGES).find((it) => it >= Math.max(RANGES["1h"], whole.value.age_ms));
  const finer = shorter < selected.last && trim(readRange({ last: shorter }));
  return finer.value ? finer : whole;
}

/** Removes the steps before the first sample, gap or marker. `age_ms` is the time since then. */
function trim(resource) {
  const history = resource.value;
  if (!history?.series.length) return resource;
  if (!trimmed.has(history)) {
    const { start_ms, end_ms, step_ms, series, gaps, markers } = history;
    const samples = series.map((it) => it.values.findIndex((value) => value != null)).filter((index) => index >= 0);
    const first = Math.min(end_ms, start_ms + Math.min(...samples) * step_ms, ...gaps.map((it) => it.from_ms), ...markers.map((it) => it.at_ms));
    const steps = Math.max(0, Math.floor((Math.min(first, end_ms - MIN_STEPS * step_ms) - start_ms) / step_ms));
    const rest = series.map((it) => ({ ...it, values: it.values.slice(steps) }));
    trimmed.set(history, { ...history, start_ms: start_ms + steps * step_ms, age_ms: end_ms - first, series: rest });
  }
  return { ...resource, value: trimmed.get(history) };
}

export const seriesOf = (history, metric) => history?.series.filter((series) => series.metric === metric) ?? [];

/** Adds up series. A point is `null` only if it is in all of them. */
export function total(series) {
  return (series[0]?.values ?? []).map((_, index) => {
    const known = series.map((it) => it.values[index]).filter((value) => value != null);
    return known.length ? known.reduce((a, b) => a + b) : null;
  });
}

/** The current value. The newest sample of some node may not have arrived yet. */
export const latest = (values) => values.at(-1) ?? values.at(-2) ?? null;

/**
 * A grid of graphs: `{ title, lines, by, optional, failures }`. `lines` maps metrics to a name, a
 * `[name, color]` or a function of the labels. An optional graph without data is left out.
 */
export function graphs(specs, filter = {}) {
  if (!can.inspect(filter.app)) return forbidden("these metrics");
  const resourceOf = ({ by }) => {
    const metrics = specs.filter((spec) => spec.by === by).flatMap((spec) => Object.keys(spec.lines));
    return readHistory([...new Set(metrics)], { ...filter, by });
  };
  const resources = specs.map(resourceOf);
  const first = resources.find((resource) => resource.failure) ?? resources[0];
  return loaded(first, () => h("div.graphs", specs.map((spec, index) => graph(spec, resources[index].value))));
}

export function graph(spec, history, series = history?.series) {
  if (!history) return null;
  const lines = Object.entries(spec.lines).flatMap(([metric, label]) =>
    series.filter((it) => it.metric === metric).map(({ labels, values, unit, overall }) => {
      const [name, color] = [typeof label === "function" ? label(labels ?? {}) : label].flat();
      return { name, color, values, unit, overall };
    }));
  if (spec.optional && !lines.length) return null;
  const isCut = lines.length > MAX_LINES || history.truncated;
  if (lines.length > MAX_LINES) lines.sort((a, b) => b.overall - a.overall).splice(MAX_LINES);
  const title = isCut ? `${spec.title} (${lines.length} highest)` : spec.title;
  return h("rung-chart.card", { key: spec.title, model: { title, history, lines, showsIncidents: spec.failures } });
}

/** The line and the area of a small graph without axes, in a box of this size. */
export function sparkPaths(values, width, height, max = Math.max(...values)) {
  const y = (value) => (height - 1 - (value / (max || 1)) * (height - 2)).toFixed(1);
  const x = (index) => ((index / Math.max(1, values.length - 1)) * width).toFixed(1);
  const runs = [[]];
  values.forEach((value, index) => (value == null ? runs.push([]) : runs.at(-1).push([x(index), y(value)])));
  const drawn = runs.filter((run) => run.length);
  return [
    h("path.spark-area", { d: drawn.map((run) => `M${run[0][0]},${height}L${run.join("L")}V${height}Z`).join("") }),
    h("path.spark-line", { d: drawn.map((run) => `M${run.join("L")}`).join("") }),
  ];
}

/** Requests, with the failed ones in red on the same scale. */
export function sparkline(values, errors = []) {
  const box = { viewBox: "0 0 300 44", preserveAspectRatio: "none", "aria-hidden": "true" };
  const failed = errors.map((value, index) => (value || errors[index - 1] || errors[index + 1] ? value : null));
  return h("svg.spark", box, sparkPaths(values, 300, 44), h("g.bad", sparkPaths(failed, 300, 44, Math.max(...values))));
}
