// The buttons that change the cluster. Each is left out for a role that may not use it.

import { begin } from "./change.js";
import { can } from "./session.js";
import { button } from "./ui.js";

const offer = (isAllowed, label, action) => isAllowed && button(label, () => begin({ verb: label, ...action }), action.title);

/** `group` is the app's `web`, or one of its `workers`. */
export function scaleButton(app, group) {
  const process = group.name ?? "web";
  const current = group.range ? `It now autoscales from ${group.range.min} to ${group.range.max}. ` : "";
  return offer(can.operate(app), "Scale", {
    title: `Scale ${app}/${process}`,
    fields: [
      { name: "min", label: "Instances", value: group.want, required: true },
      { name: "max", label: "Autoscale up to", hint: `${current}Leave this empty for a fixed number.` },
    ],
    change: ({ min, max }) => {
      const bounds = { min: Number(min), max: Number(max || min) };
      if (!group.name && bounds.min === bounds.max) return { kind: "scale-web", app, count: bounds.min };
      return { kind: "scale-processes", app, process, ...bounds };
    },
  });
}

export function rollbackButton(app, release) {
  const title = `Roll back ${app} to release ${release}`;
  return offer(can.operate(app), "Roll back", { title, change: () => ({ kind: "rollback", app, release }) });
}

const RESTART_NOTE = "The app's instances are replaced. Files that they wrote outside a volume or a bucket are discarded.";

export function restartButton(app) {
  return offer(can.operate(app), "Restart", { title: `Restart ${app}`, note: RESTART_NOTE, change: () => ({ kind: "restart", app }) });
}

/** Without a `name`, the form has a field for it, which refuses those of `existing`. */
export function setVariableButton(app, name, existing = []) {
  const oninput = ({ target }) => {
    const exists = existing.some((it) => it.name === target.value.trim());
    target.setCustomValidity(exists ? "This variable exists. Use its Edit button to replace the value." : "");
  };
  return offer(can.operate(app), name ? "Edit" : "Add variable", {
    title: name ? `Edit ${name}` : `Add variable to ${app}`,
    verb: "Save",
    note: RESTART_NOTE,
    fields: [
      ...(name ? [] : [{ name: "name", label: "Name", type: "text", required: true, oninput }]),
      // The stored value is not shown, so an untouched form must not erase it.
      { name: "value", label: name ? "New value" : "Value", type: "textarea", required: Boolean(name), hint: "Stored exactly as entered, including quotes and line breaks." },
    ],
    change: (values) => ({ kind: "set-env", app, set: { [name ?? values.name.trim()]: values.value }, unset: [] }),
  });
}

export function unsetVariableButton(app, name) {
  const change = () => ({ kind: "set-env", app, set: {}, unset: [name] });
  return offer(can.operate(app), "Remove", { title: `Remove ${name}`, note: RESTART_NOTE, change });
}

export function runCronButton({ app, name }) {
  const title = `Run ${name} of ${app} now`;
  return offer(can.operate(app), "Run", { title, change: () => ({ kind: "run-cron", app, name }) });
}

export function promoteButton({ database, shard }, node) {
  const title = `Promote ${node} to primary of ${database}/${shard}`;
  return offer(can.administer(), "Promote", { title, change: () => ({ kind: "promote", node, database, shard }) });
}

/** `contents` lists what the node runs. */
export function nodeButtons({ name: node, cordoned, draining }, contents) {
  const on = !cordoned && !draining;
  const label = on ? "Cordon" : "Uncordon";
  return [
    offer(can.administer(), label, { title: `${label} ${node}`, change: () => ({ kind: "cordon", node, on }) }),
    offer(can.administer(), "Drain", { title: `Drain ${node}`, note: `${node} now has ${contents.join("; ")}.`, change: () => ({ kind: "drain", node }) }),
  ];
}
