// The queues of each app, beside the workers that consume them.

import { scaleButton } from "../actions.js";
import { h } from "../dom.js";
import { isUnconsumed } from "../faults.js";
import * as format from "../format.js";
import { graphs } from "../history.js";
import { read } from "../store.js";
import { badge, dots, empty, heading, loaded, periodPicker, prose, section, table } from "../ui.js";

const byQueue = ({ queue }) => queue;

const GRAPHS = [
  { title: "Waiting jobs", lines: { queue_depth: byQueue } },
  { title: "Workers", by: "process", lines: { workers: ({ process }) => process } },
  { title: "Throughput", lines: { jobs_published: "published", jobs_finished: "finished" } },
  { title: "Wait of the oldest job", by: "queue", lines: { queue_oldest: byQueue } },
];

function appQueues(app, queues, workers = []) {
  const controls = workers.map((group) => h("div.row", { key: group.name }, group.name, dots(group), scaleButton(app, group)));
  return section(app, [
    table(queues, (queue) => queue.name, {
      Queue: (queue) => [h("strong", queue.name), isUnconsumed(queue) && [" ", badge("no consumer", "warn")], queue.error && h("div.muted", prose(queue.error))],
      Leader: (queue) => queue.leader ?? badge(queue.error ? "failing" : "none", "bad"),
      "#Waiting": (queue) => format.count(queue.error ? null : queue.ready),
      "#In progress": (queue) => format.count(queue.unacked_unknown ? null : queue.unacked),
      "#Consumers": (queue) => format.count(queue.error ? null : queue.consumers),
      "#Oldest": (queue) => format.duration(queue.ready ? queue.oldest_ms : null),
    }),
    graphs(GRAPHS, { app }),
  ], h("div.row", controls));
}

export function queuesPage(status) {
  return [heading("Queues", { controls: periodPicker() }), loaded(read("roles/queue"), ({ queues }) => {
    if (!queues.length) return empty(prose("There are no queues. An app can declare them once its rung.toml has `[queue]`, or a worker has a `backlog`."));
    return [...new Set(queues.map((queue) => queue.app))].map((app) =>
      appQueues(app, queues.filter((queue) => queue.app === app), status.apps.find(({ name }) => name === app)?.workers));
  })];
}
