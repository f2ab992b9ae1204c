// An operation with its steps.

import { h } from "./dom.js";
import { ago, failureText, muted, notice, stateBadge, toneOf } from "./ui.js";

function steps(operation) {
  return h("ol.steps", operation.steps.map(({ name, state, note }) =>
    h("li", { class: state }, h("span.dot", { class: toneOf(state) ?? "hollow", role: "img", "aria-label": state }),
      h("span", name, note && h("span.muted.lines", ` ${note}`)))));
}

function outcome({ failure, result }) {
  return failure ? notice("bad", failureText(failure)) : result && result !== "done" && notice("good", result);
}

export function progress(operation) {
  return [h("div.row", stateBadge(operation.state), h("strong", operation.summary)), steps(operation), outcome(operation)];
}

/** One line, which expands to the steps. */
export function operationRow(operation) {
  const { id, state, summary, requested_by, created_ms, finished_ms } = operation;
  return h("details.entry", { key: id },
    h("summary", stateBadge(state), h("span.grow", summary), muted(ago(finished_ms ?? created_ms))),
    h("div.stack", muted(`Operation ${id}, requested by ${requested_by || "the cluster"}`), steps(operation), outcome(operation)));
}
