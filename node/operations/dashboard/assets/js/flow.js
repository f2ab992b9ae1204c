// The picture of how requests flow through the tiers, with their current rates.

import { h } from "./dom.js";
import { FAILING_RATIO, faults } from "./faults.js";
import * as format from "./format.js";
import { latest, readHistory, seriesOf, sparkPaths, total } from "./history.js";
import { link } from "./route.js";
import { can } from "./session.js";
import { read } from "./store.js";
import { toneOf } from "./ui.js";

const SPARK_MS = 10 * 60_000;
const MIN_WIDTH_FOR_COLUMNS = 760;
const TILE_HEIGHT = 70;
const MAX_NODE_DOTS = 6;
const MAX_REASONS = 3;

/** Redis and backlogs have no rates, so their tiles show what they hold. Unknown is not 0. */
const knownSum = (items, value) => (items?.every((it) => value(it) != null) ? format.sum(items, value) : null);
const redisKeys = () => [knownSum(read("roles/redis").value, (it) => it.usage?.keys), "keys"];
const waitingJobs = () => [knownSum(read("roles/queue").value?.queues, (it) => (it.error ? null : it.ready)), "waiting"];

// Each tier follows the first of those that it gets requests `from`.
const TIERS = [
  { id: "clients", title: "Clients", depth: 0, from: [], metric: "requests", noun: "req", page: "apps" },
  { id: "dns", title: "DNS", depth: 1, from: ["clients"], metric: "dns_queries", noun: "queries", page: "nodes" },
  { id: "cdn", title: "CDN edges", depth: 1, from: ["clients"], metric: "requests", label: "cdn", noun: "req", page: "caches" },
  { id: "lb", title: "Load balancers", depth: 1, from: ["clients"], metric: "requests", label: "lb", noun: "req", page: "apps" },
  { id: "web", title: "Web", depth: 2, from: ["lb", "cdn"], metric: "web_requests", noun: "req", page: "apps" },
  { id: "db", title: "Databases", depth: 3, from: ["web"], metric: "queries", noun: "queries", page: "databases" },
  { id: "cache", title: "Cache", depth: 3, from: ["web"], metric: "cache_commands", noun: "ops", page: "caches" },
  { id: "redis", title: "Redis", depth: 3, from: ["web"], figure: redisKeys, page: "databases" },
  { id: "files", title: "Files", depth: 3, from: ["web"], metric: "s3_requests", noun: "req", page: "buckets" },
  { id: "queue", title: "Queues", depth: 3, from: ["web"], metric: "jobs_published", figure: waitingJobs, page: "queues" },
  { id: "worker", title: "Workers", depth: 4, from: ["queue"], metric: "jobs_finished", noun: "jobs", page: "queues" },
];
const METRICS = [...new Set(TIERS.flatMap((tier) => tier.metric ?? [])), "errors"];

function measure(status, history) {
  // The history of a new cluster is shorter than the graphs.
  const first = Math.max(0, total(history?.series ?? []).findIndex((value) => value != null));
  const found = faults(status);
  const tiers = TIERS.map((tier) => {
    const values = (metric) => total(seriesOf(history, metric).filter((it) => !tier.label || it.labels.tier === tier.label));
    const nodes = status.nodes.filter((node) => node.roles.includes(tier.id));
    const errors = tier.id === "clients" ? latest(values("errors")) : 0;
    const reasons = found.filter((fault) => fault.tier === tier.id).map((fault) => fault.reason);
    return { ...tier, nodes, errors, reasons, values: values(tier.metric).slice(first), rate: latest(values(tier.metric)) };
  });
  return tiers.filter((tier) => tier.nodes.length || tier.reasons.length || ["clients", "lb", "web"].includes(tier.id));
}

/** One column for each depth. */
function inColumns(tiers, width) {
  const columns = [...new Set(tiers.map((tier) => tier.depth))].map((depth) => tiers.filter((tier) => tier.depth === depth));
  const pitch = TILE_HEIGHT + 12;
  const height = Math.max(...columns.map((column) => column.length)) * pitch - 12;
  const tileWidth = Math.min(190, (width / columns.length) * 0.82);
  columns.forEach((column, index) => column.forEach((tier, row) => Object.assign(tier, {
    width: tileWidth,
    x: (index * (width - tileWidth)) / (columns.length - 1),
    y: tiers.find((it) => it.id === "queue" && tier.id === "worker")?.y ?? (height + 12 - column.length * pitch) / 2 + row * pitch,
  })));
  const edge = (from, to) => {
    const [x1, y1, x2, y2] = [from.x + from.width, from.y + TILE_HEIGHT / 2, to.x, to.y + TILE_HEIGHT / 2];
    return `M${x1},${y1}C${(x1 + x2) / 2},${y1} ${(x1 + x2) / 2},${y2} ${x2},${y2}`;
  };
  return { height, edge };
}

/** An indented tree, for a phone. */
function inRows(tiers, width) {
  const pitch = TILE_HEIGHT + 8;
  tiers.forEach((tier, row) => Object.assign(tier, { x: tier.depth * 28, y: row * pitch, width: width - tier.depth * 28 }));
  const edge = (from, to) =>
    from.id === to.from[0] && `M${from.x + 12},${from.y + TILE_HEIGHT}V${to.y + TILE_HEIGHT / 2 - 10}q0,10 10,10H${to.x}`;
  return { height: tiers.length * pitch - 8, edge };
}

function edges(tiers, layout) {
  return tiers.flatMap((to) => tiers.filter((from) => to.from.includes(from.id)).map((from) => {
    const d = layout.edge(from, to);
    const rate = to.from.length > 1 ? Math.min(from.rate, to.rate) : to.rate;
    const style = { "stroke-width": rate > 0 ? Math.min(5, 2 + Math.log10(1 + rate)).toFixed(1) : 0 };
    return d && h("g", { key: `${from.id} ${to.id}` }, h("path.edge", { d }), rate > 0 && h("path.traffic", { d, style, class: isFailing(to) && "bad" }));
  }));
}

const isFailing = (tier) => tier.reasons.length > 0;

function explanation({ title, reasons }) {
  const more = reasons.length > MAX_REASONS && `; and ${reasons.length - MAX_REASONS} more`;
  return h("p", h("strong", `${title}: `), reasons.slice(0, MAX_REASONS).join("; "), more, ".");
}

function tile(tier) {
  const { id, title, x, y, width, nodes, rate, noun } = tier;
  const [figure, unit] = tier.figure?.() ?? [rate, `${noun}/s`];
  const isDown = nodes.length > 0 && !nodes.some((node) => node.state === "alive");
  const shown = [...nodes].sort((a, b) => (a.state === "alive") - (b.state === "alive")).slice(0, width < 160 ? 3 : MAX_NODE_DOTS);
  const where = nodes.map((node) => `${node.name} (${node.state})`).join(", ");
  return h("a.tier", { key: id, href: link([tier.page]), class: (isDown || isFailing(tier)) && "bad", "data-tier": id },
    h("g", { transform: `translate(${x} ${y})` },
      h("title", where ? `${title} on ${where}` : title),
      h("rect", { width, height: TILE_HEIGHT, rx: 10 }),
      h("g", { transform: `translate(8 ${TILE_HEIGHT - 22})` }, sparkPaths(tier.values, width - 16, 16)),
      h("text.tier-name", { x: 12, y: 20 }, title),
      h("text.tier-rate", { x: 12, y: 41 }, format.number(figure), h("tspan", ` ${unit}`),
        tier.errors > 0 && tier.errors >= FAILING_RATIO * rate && h("tspan.bad", ` ${format.percent(tier.errors / rate)} 5xx`)),
      shown.map((node, index) => h("circle", { class: toneOf(node.state), r: 3, cy: 16, cx: width - 13 - index * 9 }))));
}

export function flow(status) {
  const resource = can.inspect() ? readHistory(METRICS, { by: "tier", last: SPARK_MS }) : {};
  const tiers = measure(status, resource.failure ? null : resource.value);
  const width = Math.max(280, (document.querySelector(".page")?.clientWidth ?? 1000) - 34);
  const layout = (width >= MIN_WIDTH_FOR_COLUMNS ? inColumns : inRows)(tiers, width);
  const silent = resource.value?.gaps.filter((gap) => gap.to_ms >= resource.value.end_ms).map((gap) => gap.node) ?? [];
  return h("div.card.flow",
    h("svg", { viewBox: `-2 -2 ${width + 4} ${layout.height + 4}`, role: "group", "aria-label": "Request flow" }, edges(tiers, layout), tiers.map(tile)),
    tiers.filter(isFailing).map(explanation),
    !can.inspect() && h("p.muted", "Your role does not permit reading the rates of the whole cluster."),
    resource.failure && h("p.muted", `The rates are unknown: ${resource.failure.what}.`),
    silent.length > 0 && h("p.muted", `The rates lack the share of ${silent.join(", ")}.`));
}
