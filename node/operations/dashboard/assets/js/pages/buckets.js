// The buckets: their size, quota and replicas.

import { h } from "../dom.js";
import * as format from "../format.js";
import { graphs } from "../history.js";
import { replicaSet, storeBadge } from "../replicas.js";
import { read } from "../store.js";
import { empty, heading, loaded, meter, notice, periodPicker, prose, stats } from "../ui.js";

const GRAPHS = [
  { title: "Stored", lines: { bucket_bytes: ({ app }) => app } },
  { title: "S3 requests", lines: { s3_requests: "requests" } },
];

function bucketCard(status, { app, quota, usage, store }) {
  return h("div.card.stack", { key: app },
    h("div.row", h("h3.grow", app), store && storeBadge(status, [store])),
    stats(["Objects", format.count(usage?.objects)], ["Size", format.bytes(usage?.bytes)], ["Quota", quota ? format.bytes(quota) : "none"]),
    quota > 0 && usage && meter("Quota used", usage.bytes / quota),
    usage?.unavailable > 0 && notice("bad", `No reachable replica has ${format.plural(usage.unavailable, "blob")}.`),
    usage?.problem && notice("warn", prose(usage.problem)),
    store && replicaSet(store));
}

export function bucketsPage(status) {
  return [heading("Buckets", { controls: periodPicker() }), loaded(read("roles/files"), (buckets) => buckets.length
    ? [h("div.cards", buckets.map((it) => bucketCard(status, it))), graphs(GRAPHS)]
    : empty(prose("There are no buckets. An app gets one with `[files]` in its rung.toml.")))];
}
