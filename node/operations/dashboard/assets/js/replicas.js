// The picture of a replicated store: its primary and the replicas that follow it.

import { h } from "./dom.js";
import { failures } from "./faults.js";
import * as format from "./format.js";
import { link } from "./route.js";
import { badge, failureBadge, muted, prose, toneOf } from "./ui.js";

function box(node, tone, description, extra) {
  return h("div.replica", { key: node, class: tone },
    h("div.grow", h("div.row", h("span.dot", { class: tone }), h("a", { href: link(["nodes", node]) }, node)), muted(description)), extra);
}

/** `action(node)` may return a button for a serving replica. */
export function replicaSet(shard, action = () => null) {
  const followers = shard.replicas.map(({ node, state, lag_ms, problem }) => box(node, toneOf(state),
    [state === "serving" ? "replica" : state.replace("-", " "), lag_ms != null && `, lag ${format.duration(lag_ms)}`, problem && [": ", prose(problem)]],
    state === "serving" && action(node)));
  if (shard.witness) followers.push(box(shard.witness, null, "witness"));
  return h("div.replicas",
    h("div.primary-side", shard.primary ? box(shard.primary, "good", `primary, epoch ${shard.epoch}`) : h("div.replica.bad", "No primary")),
    followers.length ? h("div.followers", followers) : h("div.alone", badge("no replicas", "warn")));
}

/** Includes the primary. */
export const servingCount = (shard) => (shard.primary ? 1 + shard.replicas.filter((it) => it.state === "serving").length : 0);

export function storeBadge(status, shards) {
  if (shards.some((shard) => !shard.primary)) return badge("no primary", "bad");
  const isDegraded = shards.some((shard) => shard.replicas.some((replica) => replica.state !== "serving"));
  const short = shards.find((shard) => servingCount(shard) < shard.want);
  return failureBadge(failures(status, "store", shards[0].database)) ||
    (short && badge(`${servingCount(short)} of ${short.want} replicas`, "warn")) || (isDegraded ? badge("degraded", "warn") : badge("healthy", "good"));
}
