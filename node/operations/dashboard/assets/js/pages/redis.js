// The durable Redis stores, on the page of the databases.

import { h } from "../dom.js";
import * as format from "../format.js";
import { replicaSet, storeBadge } from "../replicas.js";
import { read } from "../store.js";
import { badge, loaded, meter, notice, prose, section, stats } from "../ui.js";

function storeCard(status, { app, limit, usage, store }) {
  return h("div.card.stack", { key: app },
    h("div.row", h("h3.grow", app), usage?.loading && badge("loading", "info"), store && storeBadge(status, [store])),
    stats(["Keys", format.count(usage?.keys)], ["Clients", format.count(usage?.clients)], ["Log", format.bytes(usage?.log_bytes)]),
    usage && meter("Memory", usage.bytes / limit, `${format.bytes(usage.bytes)} of ${format.bytes(limit)}`),
    usage?.problem && notice("warn", prose(usage.problem)),
    store && replicaSet(store));
}

export function redisStores(status) {
  if (!status.nodes.some((node) => node.roles.includes("redis"))) return null;
  return loaded(read("roles/redis"), (stores) => stores.length > 0 && section("Redis stores", h("div.cards", stores.map((it) => storeCard(status, it)))));
}
