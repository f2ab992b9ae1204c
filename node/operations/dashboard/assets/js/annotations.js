// What a graph shows besides its lines: deploys, failovers, incidents and missing samples.

import { color } from "./theme.js";

const MARKER_COLORS = { deploy: "accent", failover: "warn", maintenance: "warn", "node-down": "bad", "node-up": "good" };

export const isDrawn = (marker) => Object.hasOwn(MARKER_COLORS, marker.kind);

function label({ kind, node, message }) {
  if (kind === "deploy") return message.match(/release \d+/)?.[0] ?? kind;
  return kind.startsWith("node-") ? `${node} ${kind.slice("node-".length)}` : kind;
}

export function annotate(plot, { history, showsIncidents }) {
  const { ctx, bbox } = plot;
  const scale = uPlot.pxRatio;
  const x = (at) => Math.max(bbox.left, Math.min(bbox.left + bbox.width, plot.valToPos(at, "x", true)));
  const shade = (fill) => ({ from_ms, to_ms }) => {
    ctx.fillStyle = fill;
    ctx.fillRect(x(from_ms), bbox.top, x(to_ms) - x(from_ms), bbox.height);
  };
  ctx.save();
  history.gaps.forEach(shade(color("muted", 0.1)));
  if (showsIncidents) history.incidents?.forEach(shade(color("bad", 0.1)));
  Object.assign(ctx, { font: `${10 * scale}px system-ui, sans-serif`, textAlign: "right", textBaseline: "bottom", lineWidth: scale });
  ctx.setLineDash([3 * scale, 3 * scale]);
  // From right to left, so that the newest of several close markers gets its label.
  let freeUntil = Infinity;
  for (const marker of history.markers.filter(isDrawn).sort((a, b) => b.at_ms - a.at_ms)) {
    const at = Math.round(x(marker.at_ms)) + 0.5;
    ctx.strokeStyle = ctx.fillStyle = color(MARKER_COLORS[marker.kind]);
    ctx.beginPath();
    ctx.moveTo(at, bbox.top - 2 * scale);
    ctx.lineTo(at, bbox.top + bbox.height);
    ctx.stroke();
    const { width } = ctx.measureText(label(marker));
    const right = Math.min(at + width / 2, ctx.canvas.width);
    if (right > freeUntil) continue;
    ctx.fillText(label(marker), right, bbox.top - 4 * scale);
    freeUntil = right - width - 4 * scale;
  }
  ctx.restore();
}

/** The markers and gaps near a time, as text. */
export function describe(history, at, toleranceMs) {
  const near = history.markers.filter((marker) => Math.abs(marker.at_ms - at) <= toleranceMs);
  const silent = history.gaps.filter((gap) => gap.from_ms <= at && at < gap.to_ms).map((gap) => gap.node);
  return [...near.map((marker) => marker.message), ...(silent.length ? [`no samples from ${silent.join(", ")}`] : [])];
}
