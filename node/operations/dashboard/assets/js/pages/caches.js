// The caches of each app, and the CDN.

import { h } from "../dom.js";
import * as format from "../format.js";
import { graphs } from "../history.js";
import { read } from "../store.js";
import { empty, heading, loaded, meter, periodPicker, prose, section, table } from "../ui.js";

const CACHE_GRAPHS = [
  { title: "Commands", lines: { cache_commands: "commands" } },
  { title: "Hit ratio", lines: { cache_hit_ratio: ["hits", "good"] } },
];
const CDN_GRAPHS = [
  { title: "CDN requests", lines: { cdn_requests: "requests" } },
  { title: "CDN hit ratio", lines: { cdn_hit_ratio: ["hits", "good"] } },
];

function appCache(app, parts) {
  return section(`Cache of ${app}`, [
    graphs(CACHE_GRAPHS, { app }),
    table(parts, (part) => part.node, {
      Node: (part) => h("strong", part.node),
      // A full cache is normal.
      Memory: ({ bytes, limit }) => meter(format.bytes(bytes), bytes / limit, format.bytes(limit), { warns: false }),
      "#Keys": (part) => format.count(part.keys),
      "#Hit ratio": ({ hits, misses }) => format.percent(hits + misses ? hits / (hits + misses) : null),
      "#Evicted": (part) => format.count(part.evicted),
    }),
  ]);
}

function appCaches({ nodes }) {
  const parts = nodes.flatMap(({ node, apps }) => apps.map((part) => ({ ...part, node })));
  if (!parts.length) return empty(prose("There are no caches. An app gets one with `[cache]` in its rung.toml."));
  return [...new Set(parts.map((part) => part.app))].sort().map((app) => appCache(app, parts.filter((part) => part.app === app)));
}

export function cachesPage() {
  return [heading("Caches", { controls: periodPicker() }), loaded(read("roles/cache"), appCaches), section("CDN", graphs(CDN_GRAPHS))];
}
