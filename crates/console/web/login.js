// Gets a token: for the code in the link, from another tab of this console, or for a user's password.

import { call, problemOf, sleep } from "./lib/api.js";
import { fill, h } from "./lib/dom.js";
import { command, field, form, input, perform, prose, stack } from "./lib/ui.js";

/** @import { Content } from "./lib/dom.js" */

/** Only pages of the same origin, including the port, receive messages on this channel. */
const tabs = new BroadcastChannel("token");

tabs.onmessage = (/** @type {MessageEvent} */ { data }) => {
  const token = sessionStorage.getItem("token");
  if (data === "ask" && token) tabs.postMessage({ token });
  if (data.token && !token) sessionStorage.setItem("token", data.token);
};

/** @param {Content[]} content */
function show(...content) {
  const brand = h("h1", { class: "brand" }, h("img", { src: "/icon.svg", alt: "" }), "Dolmen");
  fill(document.body, h("main", { class: "login card" }, brand, ...content));
}

/** Returns once there is a valid token, and whether the console asks for passwords. */
export async function logIn() {
  const code = /^#code=(\w*)/.exec(location.hash)?.[1];
  let message = "Open the newest link that the console has printed in its terminal. Each link works once.";
  let hello = await call("hello", {});
  if (code !== undefined) history.replaceState(null, "", "/");
  if (!hello.loggedIn) {
    sessionStorage.removeItem("token");
    try {
      if (code) sessionStorage.setItem("token", (await call("login", { code })).token);
    } catch (error) {
      message = `${problemOf(error).message}. ${message}`;
    }
    if (!sessionStorage.getItem("token")) {
      tabs.postMessage("ask");
      await sleep(200);
    }
    hello = await call("hello", {});
  }
  if (hello.loggedIn) return hello.needsPassword;
  sessionStorage.removeItem("token");
  await (hello.needsPassword ? askPassword() : waitForLink(message));
  return hello.needsPassword;
}

/** A link that is pasted into this tab changes only the fragment. @param {string} message */
function waitForLink(message) {
  show(prose(message), command("dolmen console"));
  return new Promise(() => addEventListener("hashchange", () => location.reload()));
}

/** @returns {Promise<void>} */
function askPassword() {
  const user = input({ autocomplete: "username", required: true, autofocus: true });
  const password = input({ type: "password", autocomplete: "current-password", required: true });
  const [submit, outcome] = [h("button", { class: "primary" }, "Log in"), stack()];
  return new Promise((resolve) => {
    const send = async () => {
      sessionStorage.setItem("token", (await call("login", { user: user.value, password: password.value })).token);
      resolve();
    };
    show(
      form(
        "stack",
        () => perform(submit, outcome, send),
        field("etcd user", user),
        field("Password", password),
        outcome,
        submit,
      ),
    );
  });
}

export async function logOut() {
  await call("logout", {});
  sessionStorage.removeItem("token");
  location.reload();
}
