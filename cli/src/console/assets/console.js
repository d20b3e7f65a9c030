// Loads each panel again after the time in its attribute data-refresh, and marks a panel whose data is late.
"use strict";

const LATE_MS = 2500;
const RETRY_MS = 2000;
const FOCUSABLE = "a, button, input, summary, [tabindex]";
// For each panel: when it was loaded, and since when a request for it is running.
const loads = new Map([...document.querySelectorAll(".panel")].map(({ id }) => [id, { at: Date.now(), since: null }]));

// A click is lost if its element is replaced between the press and the release.
let released = Promise.resolve();
addEventListener("pointerdown", () => {
  released = new Promise((resolve) => {
    addEventListener("click", () => setTimeout(resolve), { once: true });
    setTimeout(resolve, LATE_MS);
  });
});

// Keeps what the user has done in the old panel.
function replace(old, fresh) {
  const focused = [...old.querySelectorAll(FOCUSABLE)].indexOf(document.activeElement);
  const scrolled = [...old.querySelectorAll(".scroll")].map((box) => box.scrollLeft);
  for (const { id } of old.querySelectorAll("details[open]")) fresh.querySelector(`#${id}`)?.setAttribute("open", "");
  old.replaceWith(fresh);
  fresh.querySelectorAll(".scroll").forEach((box, index) => (box.scrollLeft = scrolled[index] ?? 0));
  (fresh.querySelector("[autofocus]") ?? fresh.querySelectorAll(FOCUSABLE)[focused])?.focus({ preventScroll: true });
}

async function refresh(panel, load) {
  const url = new URL(location);
  url.searchParams.set("panel", panel.id);
  Object.assign(load, { since: Date.now(), outdated: false });
  try {
    const response = await fetch(url);
    if (!response.ok) throw new Error(response.statusText);
    const template = document.createElement("template");
    template.innerHTML = await response.text();
    const fresh = template.content.firstElementChild;
    await released;
    replace(panel, fresh);
    if (panel.dataset.state !== undefined && panel.dataset.state !== fresh.dataset.state) {
      for (const other of loads.values()) other.outdated ||= other !== load;
    }
    load.failed = false;
  } catch {
    load.failed = true;
  }
  Object.assign(load, { at: Date.now(), since: null });
}

function tick() {
  const selection = getSelection();
  const isOffline = Boolean(loads.get("health").failed);
  for (const [id, load] of loads) {
    const panel = document.getElementById(id);
    if (panel.dataset.refresh === undefined) continue;
    const due = load.at + (load.failed ? RETRY_MS : Number(panel.dataset.refresh));
    // A new panel would end the selection of a user who is copying a command.
    const isSelected = !selection.isCollapsed && panel.contains(selection.anchorNode);
    const isDue = load.outdated || Date.now() >= due;
    if (load.since === null && isDue && !isSelected && !document.hidden) refresh(panel, load);
    const isLate = Date.now() > Math.min(due, load.since ?? due) + LATE_MS;
    panel.classList.toggle("stale", isOffline || Boolean(load.failed) || isLate);
  }
  document.getElementById("offline").hidden = !isOffline;
}

setInterval(tick, 100);
tick();
