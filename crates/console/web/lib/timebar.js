// The slider that chooses the revision at which keys are shown: the parameter `rev`.

import { call, problemOf } from "./api.js";
import { follow, isEtcd, state } from "./cluster.js";
import { fill, h, icon } from "./dom.js";
import { time } from "./format.js";
import { current, go, here } from "./route.js";
import { button, form, input } from "./ui.js";

/** The slider's number of positions; revisions may be too large for its numbers. */
const STEPS = 1000n;

/** @param {AbortSignal} signal */
export function timebar(signal) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const label = h("output", { class: "moment" });
  const slider = h("input", { type: "range", min: 0, "aria-label": "Moment to show" });
  const typed = input({
    placeholder: isEtcd() ? "rev:1234" : "14:03, -20m or rev:1234",
    "aria-label": "Time or revision",
  });
  const back = button("Back to now", () => go(here({ rev: "" })));
  const element = h("div", { class: "timebar" }, icon("time"), label, slider, form("row", jump, typed, back));
  let [first, span, steps] = [0n, 0n, 1n];
  let isDragging = false;

  const chosen = () => (BigInt(slider.value) === steps ? "" : String(first + (span * BigInt(slider.value)) / steps));

  function place() {
    const history = state.cluster?.history;
    const rev = /^\d+$/.exec(current().params.rev ?? "")?.[0];
    slider.disabled = !history;
    if (isDragging) return;
    first = BigInt(history?.first.revision ?? 0);
    span = BigInt(history?.last.revision ?? 0) - first;
    steps = span < 1n ? 1n : span < STEPS ? span : STEPS;
    slider.max = String(steps);
    slider.value = String(rev && span > 0n ? ((BigInt(rev) - first) * steps + span - 1n) / span : steps);
  }

  /** Shows the moment in the URL. */
  async function update() {
    const { rev } = current().params;
    element.classList.toggle("past", Boolean(rev));
    back.hidden = !rev;
    place();
    fill(label, rev ? `Revision ${rev}` : "Now");
    slider.ariaValueText = label.textContent;
    const found = rev ? await call("moment", { text: `rev:${rev}`, zone }, signal).catch(() => null) : null;
    if (found?.time && current().params.rev === rev) fill(label, time(found.time), h("small", {}, ` revision ${rev}`));
  }

  async function jump() {
    try {
      const text = typed.value.trim();
      go(here({ rev: text && (await call("moment", { text, zone }, signal)).revision }));
      typed.value = "";
    } catch (error) {
      if (signal.aborted) return;
      typed.setCustomValidity(problemOf(error).message.replace("--at", "time"));
      typed.reportValidity();
    }
  }

  typed.addEventListener("input", () => typed.setCustomValidity(""));
  slider.addEventListener("input", () => {
    isDragging = true;
    fill(label, chosen() ? `Revision ${chosen()}` : "Now");
  });
  slider.addEventListener("change", () => {
    isDragging = false;
    go(here({ rev: chosen() }));
  });
  follow(signal, place);
  update();
  return { element, update };
}
