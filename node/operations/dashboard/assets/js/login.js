// The page for a browser without a session.

import { h } from "./dom.js";
import { session, signIn } from "./session.js";
import { redraw } from "./store.js";
import { button, failureText, notice, prose } from "./ui.js";

async function onsubmit(event) {
  event.preventDefault();
  await signIn(new FormData(event.target).get("token").trim());
  redraw();
}

const tokenForm = () => h("form.stack", { onsubmit },
  h("label.field", "Operator token",
    h("input", { name: "token", type: "password", required: true, autofocus: true, autocomplete: "current-password", placeholder: "rungop1.…" })),
  h("button.button.primary", "Sign in"),
  h("p.muted", prose("An admin creates a token with `ctl operator create NAME --role viewer`.")));

export function loginPage() {
  const { method, failure } = session;
  const command = method === "cookie" ? "ctl ui" : "ctl dashboard";
  const isRefused = !failure || failure.status === 401;
  return h("main.login", h("div.card.stack",
    h("div.row", h("img", { src: "/assets/icon.svg", alt: "", width: 32, height: 32 }), h("h1", "Sign in to Rung")),
    failure && h("div", { role: "alert" }, notice("bad", failureText(failure))),
    method === "token" && tokenForm(),
    method !== "token" && !failure && h("p", prose(`Run \`${command}\` and open the link that it prints.`)),
    method !== "token" && !isRefused && button("Try again", () => location.reload())));
}
