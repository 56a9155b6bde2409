// The login form, which replaces the screen until the member knows the visitor.

import { logIn, logOut } from "../lib/api.js";
import { html, submitted } from "../lib/dom.js";
import { redraw, reload } from "../lib/resources.js";

let isOpen = false;
let problem = "";

export function isLoginOpen() {
  return isOpen;
}

/** Forgets the token and all that was loaded with it. */
export function askForLogin() {
  logOut();
  [isOpen, problem] = [true, ""];
  reload();
  queueMicrotask(() => document.getElementById("user")?.focus());
}

function close() {
  isOpen = false;
  reload();
}

export function loginView() {
  const onsubmit = submitted((field) =>
    logIn(field("user"), field("password")).then(close, (error) => {
      problem = error.message;
      redraw();
    }),
  );
  return html(
    "form.card",
    { id: "login", method: "post", onsubmit },
    html("h1", {}, "Log in"),
    html("p.note", {}, "With a user of this cluster. The console shows what that user may read."),
    html("label", {}, "User", html("input", { id: "user", name: "user", autocomplete: "username", required: true })),
    html(
      "label",
      {},
      "Password",
      html("input", { name: "password", type: "password", autocomplete: "current-password" }),
    ),
    html("p.error", { role: "alert", hidden: !problem }, problem),
    html("button.primary", {}, "Log in"),
    location.protocol === "https:" && html("button", { type: "button", onclick: close }, "Use my client certificate"),
  );
}
