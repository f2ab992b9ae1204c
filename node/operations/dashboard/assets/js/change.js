// The dialog of a change: its form, its plan, and the progress of its operation.

import { Failure, post } from "./api.js";
import { h, patch } from "./dom.js";
import { progress } from "./operations.js";
import { session } from "./session.js";
import { read, redraw, refresh } from "./store.js";
import { button, failureText, loaded, notice } from "./ui.js";

const MAX_ATTEMPTS = 4;
const dialog = document.getElementById("dialog");

/** The open dialog: `{ action, stage, ... }`. */
let current = null;

dialog.addEventListener("close", () => {
  if (!dialog.open) {
    current = null;
    // The next form must not inherit what was typed into this one.
    patch(dialog, []);
  }
  refresh();
});

/**
 * Opens the dialog. An action has a `title`, the `verb` of its button, optional `fields` and a `note`
 * for the plan, and `change(values)`, which returns the change to request.
 */
export function begin(action) {
  current = { action, stage: "form" };
  if (action.fields) redraw();
  else plan(current, action.change());
}

function advance(state, stage, details = {}) {
  Object.assign(state, { stage, ...details });
  redraw();
}

const send = (change, options) => post("operations", { change, ...options });

async function plan(state, change) {
  advance(state, "planning", { change });
  try {
    showPlan(state, await send(change, { dry_run: true }), false);
  } catch (failure) {
    advance(state, "refused", { failure });
  }
}

function showPlan(state, answer, isRevised) {
  advance(state, answer.outcome === "plan" ? "plan" : "nothing", { plan: answer, isRevised });
}

// `if_index` guarantees that only the plan on the screen is carried out, and at most once. The
// index also moves for unrelated reasons, so an identical plan is submitted again.
async function apply(state) {
  advance(state, "applying");
  const describe = ({ summary, steps }) => JSON.stringify([summary, steps]);
  try {
    for (let attempt = 1, index = state.plan.index; ; attempt++) {
      const answer = await submit(state.change, index, attempt < MAX_ATTEMPTS);
      if (answer) return advance(state, answer.outcome, { operation: answer.operation });
      const revised = await send(state.change, { dry_run: true });
      if (describe(revised) !== describe(state.plan)) return showPlan(state, revised, true);
      index = revised.index;
    }
  } catch (failure) {
    advance(state, "refused", { failure });
  }
}

/** Returns `null` if the index has moved and `mayRetry` is set. */
async function submit(change, index, mayRetry) {
  try {
    return await send(change, { if_index: index });
  } catch (failure) {
    if (failure.code === "index-changed" && mayRetry) return null;
    if (failure.code !== "no-response") throw failure;
    const what = "it is not known whether the change was made";
    throw new Failure({ what, why: "The node did not respond.", next: "check the Activity page before you try again" });
  }
}

function control({ type = "number", value, ...input }) {
  if (type === "number") return h("input", { type, min: 0, max: 1000, value, ...input });
  // A browser must neither remember a secret nor send it to a spell checker.
  const verbatim = { autocomplete: "off", autocapitalize: "off", autocorrect: "off", spellcheck: "false", ...input };
  return type === "textarea" ? h("textarea", { rows: 3, ...verbatim }, value) : h("input", { type, value, ...verbatim });
}

function form(state) {
  const onsubmit = (event) => {
    event.preventDefault();
    state.values = Object.fromEntries(new FormData(event.target));
    plan(state, state.action.change(state.values));
  };
  return h("form.stack", { onsubmit },
    state.action.fields.map(({ label, hint, ...input }) => h("label.field", label,
      control({ ...input, value: state.values?.[input.name] ?? input.value }),
      hint && h("span.muted", hint))),
    footer("Cancel", h("button.button.primary", "Show plan")));
}

const footer = (label, ...buttons) => h("div.row.dialog-foot", button(label, () => dialog.close()), buttons);
const back = (state) => state.action.fields && button("Back", () => advance(state, "form"));

const STAGES = {
  form,
  planning: () => [h("p.muted", { role: "status" }, "Planning…"), footer("Cancel")],
  plan: (state) => [
    state.isRevised && notice("warn", "The cluster has changed, and so has the plan. Review it again."),
    h("p", h("strong", "Plan: "), state.plan.summary),
    h("ol.plan", state.plan.steps.map((step) => h("li", step))),
    state.action.note && h("p", state.action.note),
    h("p.muted", "Nothing has been changed yet."),
    footer("Cancel", back(state), h("button.button.primary", { type: "button", onclick: () => state.stage === "plan" && apply(state) }, state.action.verb)),
  ],
  applying: () => [h("p.muted", { role: "status" }, "Submitting…"), footer("Close")],
  nothing: (state) => [notice("good", "There is nothing to do: the cluster is already in that state."), footer("Close", back(state))],
  refused: (state) => [h("div", { role: "alert" }, notice("bad", failureText(state.failure))), footer("Close", back(state))],
  started: ({ operation }) => {
    const resource = read(`operations/${operation.id}`, { everyMs: 500 });
    const shown = { ...resource, value: resource.value ?? operation, failure: resource.value && resource.failure };
    return [
      h("div.stack", { role: "status" }, loaded(shown, progress)),
      shown.value.state === "running" && h("p.muted", "The operation continues if you close this dialog."),
      footer("Close"),
    ];
  },
};

export function renderDialog() {
  if (!current || !session.isOpen) return dialog.open && dialog.close();
  patch(dialog, [h("h2", { id: "dialog-title" }, current.action.title), h("div.stack", { key: current.stage }, STAGES[current.stage](current))]);
  if (!dialog.open) dialog.showModal();
  // The first button never applies the change, so a held Enter key cannot skip the plan.
  if (!dialog.contains(document.activeElement)) dialog.querySelector("input, textarea, button").focus();
}
