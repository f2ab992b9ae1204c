// The nodes, and one node.

import { nodeButtons } from "../actions.js";
import { h } from "../dom.js";
import { failures } from "../faults.js";
import * as format from "../format.js";
import { graphs } from "../history.js";
import { link } from "../route.js";
import { read } from "../store.js";
import { dataCenters, hostOf, lossVerdict, nodeBadges, roleChips } from "../topology.js";
import { badge, empty, failureNotices, heading, notice, periodPicker, section, stateBadge, stats, table } from "../ui.js";

const byNode = ({ node }) => node;

const GRAPHS = [
  { title: "CPU", lines: { node_cpu: byNode } },
  { title: "Memory used", lines: { node_memory: byNode } },
  { title: "Disk used", lines: { disk_used: byNode } },
  { title: "Requests to instances", lines: { web_requests: byNode } },
  { title: "Network in", lines: { network_in: byNode } },
  { title: "Network out", lines: { network_out: byNode } },
].map((spec) => ({ ...spec, by: "node" }));

function instancesOn(status, node) {
  return status.apps.flatMap((app) => [app.web, ...(app.workers ?? [])].flatMap((group) =>
    group.instances.filter((it) => it.node === node).map((it) => ({ ...it, app: app.name, process: group.name ?? "web" }))));
}

function contents(status, { name, roles }) {
  const primaries = status.db.filter((shard) => shard.primary === name).map((shard) => `${shard.database}/${shard.shard}`);
  return [
    format.plural(instancesOn(status, name).length, "instance"),
    primaries.length > 0 && `the primary of ${primaries.join(", ")}`,
    roles.length > 0 && `the roles ${roles.join(", ")}`,
  ].filter(Boolean);
}

function instanceTable(instances, isReachable) {
  if (!instances.length) return empty("No instance runs on this node.");
  return table(instances, (it) => it.id, {
    App: (it) => h("a", { href: link(["apps", it.app, "instances"]) }, it.app),
    Instance: (it) => `${it.process} #${it.id}`,
    State: (it) => (isReachable ? stateBadge(it.state) : badge("unreachable", "bad")),
    "#Release": (it) => it.release,
    "#Memory": (it) => format.bytes(it.usage?.memory_bytes),
  });
}

function replicaTable(status, node, isReachable) {
  const roles = ["redis", "files"].filter((role) => status.nodes.some((it) => it.roles.includes(role)));
  const others = roles.flatMap((role) => read(`roles/${role}`).value ?? []).flatMap((it) => it.store ?? []);
  const shards = [...status.db, ...others].filter((it) => it.placed?.includes(node));
  const state = (it) => (it.primary === node ? "serving" : it.replicas.find((replica) => replica.node === node)?.state ?? "starting");
  if (!shards.length) return empty("This node has no replica of a database, Redis store or bucket.");
  return table(shards, (it) => `${it.database} ${it.shard}`, {
    Store: (it) => it.database,
    "#Shard": (it) => it.shard,
    Role: (it) => (it.primary === node ? "primary" : "replica"),
    State: (it) => (isReachable ? stateBadge(state(it)) : badge("lost", "bad")),
  });
}

function nodePage(status, name) {
  const parent = { label: "Nodes", href: link(["nodes"]) };
  const node = status.nodes.find((it) => it.name === name);
  if (!node) return [heading(name, { parent }), empty("There is no such node.")];
  const isReachable = node.state === "alive";
  const host = isReachable && hostOf(node);
  const [verdict, reasons] = lossVerdict(name);
  const subtitle = [node.dc, node.address, node.version && `version ${node.version}`].filter(Boolean).join(" · ");
  return [
    heading(name, { parent, subtitle, badges: [node.state === "alive" && stateBadge(node.state), nodeBadges(status, node)], controls: nodeButtons(node, contents(status, node)) }),
    node.state !== "alive" && notice("bad", `${status.cluster.answered_by} cannot reach this node. Its instances are listed as they were last reported.`),
    failureNotices(failures(status, "node", name).filter((it) => it.check !== "nodes")),
    h("div.card.stack",
      host && stats(
        ["CPU", `${format.percent(host.cpu)} of ${format.plural(host.cores, "core")}`],
        ["Free memory", `${format.bytes(host.memory_available)} of ${format.bytes(host.memory_total)}`],
        ["Free disk", `${format.bytes(host.disk_available)} of ${format.bytes(host.disk_total)}`],
        ["Memory of rungd", format.bytes(host.process_memory)]),
      h("div.row.spread", roleChips(node), isReachable && verdict),
      isReachable && reasons),
    section("History", graphs(GRAPHS, { node: name }), h("div.row", periodPicker())),
    section("Instances", instanceTable(instancesOn(status, name), isReachable)),
    section("Replicas", replicaTable(status, name, isReachable)),
  ];
}

export function nodesPage(status, name) {
  if (name) return nodePage(status, name);
  return [heading("Nodes"), dataCenters(status), section("History", graphs(GRAPHS), h("div.row", periodPicker()))];
}
