// Drives Chromium: the one that CHROMIUM names, or else the one on the path.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";

import axe from "axe-core";
import { chromium } from "playwright-core";

export function launch() {
  const candidates = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  const executablePath = process.env.CHROMIUM ?? candidates.find(existsSync);
  // Names other than localhost do not resolve, so nothing can be loaded from another host.
  const args = [
    "--disable-gpu",
    "--disable-quic",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
  ];
  return chromium.launch({ executablePath, args });
}

/** Opens a link in a new browser profile. */
export async function visit(browser, link, options = {}) {
  const context = await browser.newContext({
    viewport: { width: 1440, height: 900 },
    ignoreHTTPSErrors: true,
    ...options,
  });
  const page = await context.newPage();
  const errors = [];
  page.setDefaultTimeout(30_000);
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "beforeunload") errors.push(`a script opened a dialog: ${dialog.message()}`);
  });
  page.on("request", (request) => new URL(request.url()).origin === new URL(link).origin || errors.push(request.url()));
  await page.goto(link);
  const settled = () =>
    page.waitForFunction(() => document.querySelector("main") && !document.querySelector(".loading"));
  return {
    page,
    settled,
    /** Goes to a view, and waits until it has loaded. */
    async open(view) {
      await page.locator("aside").waitFor();
      await page.evaluate((hash) => {
        const changed = new Promise((done) => (location.hash === hash ? done() : addEventListener("hashchange", done)));
        location.hash = hash;
        return changed.then(() => {});
      }, `#/${view}`);
      await settled();
    },
    see: (text, within = "body") => page.locator(within).getByText(text).filter({ visible: true }).first().waitFor(),
    press: (name) => page.getByRole("button", { name, exact: true }).last().click(),
    async assertAccessible(what) {
      if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
      const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
      const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
      assert.deepEqual(
        serious.map(({ id, nodes }) => `${what}: ${id}: ${nodes[0].html}: ${nodes[0].failureSummary}`),
        [],
      );
    },
    assertNoErrors: () => assert.deepEqual(errors.splice(0), []),
    close: () => context.close(),
  };
}
