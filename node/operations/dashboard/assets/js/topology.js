// The picture of the data centers and their nodes.

import { encoded } from "./api.js";
import { h } from "./dom.js";
import { failures } from "./faults.js";
import * as format from "./format.js";
import { link } from "./route.js";
import { read } from "./store.js";
import { badge, failureBadge, meter, muted, prose, stateBadge, toneOf } from "./ui.js";

/** The last measurements of a node's machine. Those of an unreachable node would mislead. */
export function hostOf(node) {
  const top = read("top").value;
  return node.state === "alive" ? top?.nodes.find(({ name }) => name === node.name)?.host : null;
}

export function hostMeters(host) {
  return h("div.meters",
    meter("CPU", host.cpu),
    meter("Memory", 1 - host.memory_available / (host.memory_total || 1)),
    meter("Disk", 1 - host.disk_available / (host.disk_total || 1)));
}

export function nodeBadges(status, node) {
  return [
    node.state === "alive" ? failureBadge(failures(status, "node", node.name)) : stateBadge(node.state),
    node.control === "leader" && badge("leader", "info"),
    node.draining ? badge("draining", "warn") : node.cordoned && badge("cordoned", "warn"),
  ];
}

export const roleChips = (node) => h("div.chips", node.roles.map((role) => h("span.chip", role)), !node.roles.length && muted("no roles"));

function nodeTile(status, node) {
  const host = hostOf(node);
  return h("a.node", { key: node.name, href: link(["nodes", node.name]), class: node.state !== "alive" && toneOf(node.state) },
    h("div.row", h("span.dot", { class: toneOf(node.state) }), h("strong.grow", node.name), nodeBadges(status, node)),
    roleChips(node),
    host ? hostMeters(host) : muted(node.state === "alive" ? "No measurements yet" : "Unreachable"));
}

/** Whether the cluster survives the loss of a node or a data center: `[badge, reasons]`. */
export function lossVerdict(name) {
  const { value, failure } = read(encoded`can-lose/${name}`, { everyMs: 10_000 });
  if (failure || !value) return [failure && badge("loss not assessed"), null];
  const reasons = [...value.breaks, ...value.costs];
  const summary = value.breaks.length ? format.plural(value.breaks.length, "consequence") : format.plural(reasons.length, "temporary effect");
  return [
    value.breaks.length ? badge("single point of failure", "warn") : badge("redundant", "good"),
    reasons.length > 0 && h("details.reasons", h("summary", `If ${name} fails: ${summary}`), h("ul", reasons.map((reason) => h("li", prose(reason))))),
  ];
}

export function dataCenters(status) {
  const present = status.nodes.filter((node) => node.state !== "left").sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const names = [...new Set(present.map((node) => node.dc))].sort();
  return h("div.centers", names.map((name) => {
    const nodes = present.filter((node) => node.dc === name);
    const alive = nodes.filter((node) => node.state === "alive").length;
    const [verdict, reasons] = alive ? lossVerdict(name) : [badge("down", "bad"), null];
    const homes = status.apps.filter((app) => app.home === name).length;
    const roundTrips = (status.cluster.round_trips ?? []).filter((it) => it.between.includes(name));
    const facts = roundTrips.map((it) => `${(it.micros / 1000).toFixed(1)} ms to ${it.between.find((dc) => dc !== name)}`);
    if (homes) facts.unshift(`home of ${format.plural(homes, "app")}`);
    return h("div.card.stack.center", { key: name, style: { "--nodes": Math.min(4, nodes.length) } },
      h("div.row", h("h3", name), h("span.muted.grow", `${alive} of ${format.plural(nodes.length, "node")} up`), verdict),
      facts.length > 0 && h("span.muted", facts.join(" · ")),
      h("div.nodes", nodes.map((node) => nodeTile(status, node))),
      reasons);
  }));
}
