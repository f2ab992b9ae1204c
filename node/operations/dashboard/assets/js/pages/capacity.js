// Each tier's use and headroom, as in `ctl capacity`.

import { h } from "../dom.js";
import * as format from "../format.js";
import { read } from "../store.js";
import { badge, empty, heading, loaded, meter, notice, prose, table } from "../ui.js";

const toneOf = ({ headroom }) => (headroom <= 0 ? "bad" : headroom < 0.2 ? "warn" : "good");

function report(tiers) {
  const [first] = tiers;
  if (!first) return empty("No node has reported its use yet.");
  return [
    notice(toneOf(first), first.other_load
      ? [h("strong", `First bottleneck: the machines' ${first.bottleneck}`), h("p", "Its use is not attributed to one tier. Check what else runs on them.")]
      : [h("strong", `First bottleneck: ${first.tier} (${first.bottleneck})`), h("p", "To add capacity: ", prose(first.next))]),
    table(tiers, (it) => it.tier, {
      Tier: (it) => [h("strong", it.tier), h("div.muted", format.plural(it.nodes, "node").replace(" ", "\u00a0"))],
      "Use of its machines": (it) => h("div.meters", meter("CPU", it.cpu), meter("Memory", it.memory), it.disk != null && meter("Disk", it.disk)),
      Headroom: (it) => [badge(format.percent(it.headroom), toneOf(it)), it.nodes === 1 && h("div.muted", "on its only node")],
      Bottleneck: (it) => it.bottleneck,
      "To add capacity": (it) => prose(it.next),
    }),
  ];
}

export function capacityPage() {
  const subtitle = "Headroom is the free share after the loss of the tier's largest node.";
  return [heading("Capacity", { subtitle }), loaded(read("capacity", { everyMs: 10_000 }), report)];
}
