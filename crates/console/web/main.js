// The frame around the pages: navigation, the cluster's state, the theme and the keyboard.

import { problemOf, repeat, sleep } from "./lib/api.js";
import { line } from "./lib/bytes.js";
import { follow, quickChecks, refresh, state } from "./lib/cluster.js";
import { fill, h, icon } from "./lib/dom.js";
import { capital, count } from "./lib/format.js";
import { current, go, href } from "./lib/route.js";
import { badge, button, callout, empty, loading, problemView, prose } from "./lib/ui.js";
import { logIn, logOut } from "./login.js";
import { access } from "./pages/access.js";
import { backups } from "./pages/backups.js";
import { keys } from "./pages/keys/page.js";
import { leases } from "./pages/leases.js";
import { overview } from "./pages/overview/page.js";
import { space } from "./pages/space.js";
import { timePage } from "./pages/time/page.js";
import { undo } from "./pages/time/undo.js";
import { openPalette } from "./palette.js";

/** @import { Page, Params } from "./lib/route.js" */

/** @type {Map<string, Page>} */
const PAGES = new Map(Object.entries({ overview, keys, leases, time: timePage, undo, space, backups, access }));
const MENU = /** @type {const} */ (["overview", "keys", "leases", "time", "space", "backups", "access"]);
const forever = new AbortController().signal;

const main = h("main", { tabindex: -1 }, loading());
const menu = h("nav", { "aria-label": "Pages" });
const [status, banner] = [h("div", { class: "row" }), h("div", { class: "banner", role: "status" })];
const alerts = h("div", { class: "row" });
/** The number of doctor's quick checks that fail. */
let failures = 0;

/** @type {{page: string, stop: AbortController, update: ((params: Params) => void) | void} | null} */
let open = null;

function route() {
  if (location.hash.startsWith("#code=")) history.replaceState(null, "", "/");
  const { page, params } = current();
  const link = (/** @type {(typeof MENU)[number]} */ name) => {
    const isCurrent = name === (page === "undo" ? "time" : page);
    const target = href(name, {
      rev: ["keys", "time"].includes(page) && ["keys", "time"].includes(name) ? params.rev : "",
    });
    return h("a", { href: target, "aria-current": isCurrent && "page" }, icon(name), capital(name));
  };
  fill(menu, MENU.map(link));
  if (open?.page === page && open.update) return open.update(params);
  if (open && open.page !== page) main.focus({ preventScroll: true });
  if (open?.page !== page) scrollTo(0, 0);
  open?.stop.abort();
  const stop = new AbortController();
  fill(main, h("h1", {}, "Not found"), empty("There is no such page"));
  const title = [PAGES.has(page) ? capital(page) : "Not found", line(state.cluster?.name ?? ""), "Dolmen"];
  document.title = title.filter(Boolean).join(" · ");
  open = { page, stop, update: PAGES.get(page)?.(main, params, stop.signal) };
}

/** Links to the overview from each raised alarm, and from the number of failed checks. */
function showAlerts() {
  const errors = state.cluster?.members.flatMap(({ status }) => status?.errors ?? []) ?? [];
  const alarms = new Set(errors.flatMap((error) => /\balarm:(\w+)/.exec(error)?.[1] ?? []));
  const texts = [...alarms].map((alarm) => `Alarm ${alarm}`);
  if (failures) texts.push(`${count(failures, "check")} failed`);
  // Do not redraw unchanged alerts, so that a focused link keeps the focus.
  if (alerts.dataset.text === texts.join()) return;
  alerts.dataset.text = texts.join();
  fill(
    alerts,
    texts.map((text) => h("a", { href: href("overview") }, badge("fail", text))),
  );
}

async function countFailures() {
  const checked = await quickChecks().result.catch(() => null);
  failures = checked?.report.findings.filter(({ status }) => status === "fail").length ?? 0;
  showAlerts();
}

function showState() {
  const { cluster, problem } = state;
  const answering = cluster?.members.filter((member) => member.status).length ?? 0;
  const running = cluster?.members.filter((it) => it.status || it.connected || it.conditions).length ?? 0;
  const isWell = cluster?.members.every((member) => member.status || member.connected);
  const all = cluster?.members.length ?? 0;
  const tone = problem || !cluster?.leader ? "fail" : isWell ? "pass" : "warn";
  fill(
    status,
    cluster && h("strong", {}, h("bdi", {}, line(cluster.name))),
    badge(
      tone,
      problem ? (problem.kind === "denied" ? "No permission" : "No connection") : `${running} of ${all} running`,
    ),
    answering > 0 &&
      cluster &&
      h(
        "span",
        { class: "muted wide" },
        "Cluster ",
        h("code", {}, cluster.id),
        " · revision ",
        h("code", {}, cluster.revision),
      ),
    cluster && badge(cluster.write ? "accent" : "unknown", cluster.write ? "Changes allowed" : "Read-only"),
    cluster?.user && h("bdi", { class: "muted" }, cluster.user),
  );
  const noLeader =
    "No quorum: the cluster has no leader, and accepts no writes. Keys are read from a member's own copy, which may be stale.";
  const lines = problem
    ? [problem.message, ...problem.hints]
    : cluster?.leader
      ? []
      : [
          answering
            ? noLeader
            : running
              ? "No quorum: the members that run cannot serve this console. The overview says why."
              : "No member answers.",
        ];
  // Do not redraw an unchanged banner, because a screen reader would announce it again.
  if (banner.dataset.text !== lines.join()) fill(banner, lines.length > 0 && callout("fail", lines.map(prose)));
  banner.dataset.text = lines.join();
}

function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (dataset.theme = isDark ? "light" : "dark"));
}

function palette() {
  /** @type {[string, string][]} */
  const links = MENU.map((name) => [capital(name), href(name)]);
  links.push(["Undo a deletion", href("time")], ["Run all of doctor's checks", href("overview", { doctor: "full" })]);
  openPalette([
    ...links.map(([label, target]) => /** @type {[string, () => void]} */ ([label, () => go(target)])),
    ["Switch the theme", switchTheme],
  ]);
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  if ((event.key === "k" && (event.ctrlKey || event.metaKey)) || (event.key === "/" && !isTyping)) {
    event.preventDefault();
    palette();
  }
}

async function start() {
  const theme = localStorage.getItem("theme");
  if (theme) document.documentElement.dataset.theme = theme;
  const hasPassword = await logIn();
  const tools = [
    button([icon("search"), h("span", { class: "wide" }, "Go to "), h("kbd", { class: "wide" }, "Ctrl K")], palette, {
      "aria-label": "Go to Ctrl K",
    }),
    button(icon("theme"), switchTheme, { class: "quiet", "aria-label": "Switch the theme" }),
    hasPassword && button("Log out", logOut),
  ];
  fill(
    document.body,
    button("Skip to the content", () => main.focus(), { class: "skip" }),
    h(
      "aside",
      {},
      h(
        "div",
        { class: "side" },
        h("div", { class: "brand" }, h("img", { src: "/icon.svg", alt: "" }), "Dolmen"),
        menu,
      ),
    ),
    h(
      "div",
      { class: "content" },
      h("header", {}, h("div", { class: "row" }, status, alerts), h("div", { class: "row" }, tools)),
      banner,
      main,
    ),
    h("div", { id: "toasts", role: "status" }),
  );
  await refresh();
  // Pages depend on the kind of cluster, so they are rebuilt when it first responds.
  let isKnown = state.cluster !== null;
  follow(forever, () => {
    showState();
    showAlerts();
    if (isKnown || !state.cluster) return;
    isKnown = true;
    if (open) open.update = undefined;
    route();
  });
  route();
  addEventListener("hashchange", route);
  addEventListener("keydown", onKey);
  repeat(2000, forever, countFailures);
  await sleep(2000);
  repeat(2000, forever, refresh);
}

start().catch((error) => fill(document.body, h("main", { class: "login card" }, problemView(problemOf(error)))));
