// Optional enhancements: local times, a copy button for commands, row selection, and automatic refresh.
"use strict";

const here = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const inUtc = new Date().getTimezoneOffset() === 0;

function enrich(part) {
  for (const time of inUtc ? [] : part.querySelectorAll("time")) {
    const local = `${here.format(new Date(time.dateTime))} local`;
    if (time.matches(".brief")) time.title = local;
    else time.append(` · ${local}`);
  }
  // Only the browser knows the console's address for certain.
  for (const code of part.querySelectorAll("code[data-server]")) {
    code.textContent = code.textContent.replace(code.dataset.server, location.origin);
  }
  for (const command of navigator.clipboard ? part.querySelectorAll(".command") : []) {
    const button = Object.assign(document.createElement("button"), { type: "button", textContent: "Copy" });
    button.addEventListener("click", async () => {
      await navigator.clipboard.writeText(command.querySelector("code").textContent);
      button.textContent = "Copied";
    });
    command.append(button);
  }
  for (const form of part.querySelectorAll(".selectable:has(.pick)")) enrichSelection(form);
}

/** Adds select-all, shift-click ranges and a count to a table's checkboxes. */
function enrichSelection(form) {
  const boxes = [...form.querySelectorAll("tbody [type=checkbox]")];
  const most = Number(form.querySelector(".toolbar").dataset.most);
  const all = Object.assign(document.createElement("input"), { type: "checkbox", ariaLabel: "Select all rows" });
  form.querySelector("th.pick").append(all);
  function update() {
    const selected = boxes.filter((box) => box.checked).length;
    all.checked = selected === Math.min(boxes.length, most);
    all.indeterminate = selected > 0 && !all.checked;
    form.querySelector(".selection").textContent = selected ? `${selected} selected; refresh paused` : "";
    for (const button of form.querySelectorAll("[data-needs-selection]")) button.disabled = selected === 0;
  }
  let last;
  form.addEventListener("click", ({ target, shiftKey }) => {
    const index = boxes.indexOf(target);
    if (target === all) {
      boxes.forEach((box, place) => { box.checked = all.checked && place < most; });
    } else if (index >= 0) {
      const from = shiftKey ? (last ?? index) : index;
      for (const box of boxes.slice(Math.min(from, index), Math.max(from, index) + 1)) box.checked = target.checked;
      last = index;
    }
    update();
  });
  // Going back restores the checkboxes after this script has run.
  onpageshow = update;
  update();
}
enrich(document);
document.querySelector("form[data-auto-submit]")?.submit();

addEventListener("keydown", (event) => {
  const search = document.querySelector(".search input");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || !search) return;
  if (event.target.matches("input:not([type=checkbox]), select")) return;
  event.preventDefault();
  search.focus();
});

/** Replaces a page whose session has ended by the sign-in page, which returns to it. */
const leave = () => location.replace(location.pathname + location.search);

// The page after a sign-out tells the other tabs, because only then has the session ended.
const signOuts = new BroadcastChannel("sign-outs");
signOuts.onmessage = leave;
if (sessionStorage.signingOut) signOuts.postMessage("");
delete sessionStorage.signingOut;
addEventListener("submit", ({ target }) => {
  if (target.matches("[action='/console/sign-out']")) sessionStorage.signingOut = "yes";
});

// Status pages refresh, except while hidden or while the reader is filtering, or selecting rows or text. Forms never do.
const live = document.querySelector("#main:not(:has(.sheet, pre:not([data-live] *), .runbook, [data-no-refresh]))");
const stale = document.getElementById("stale");

const busy = () =>
  live.querySelector("details[open], details:focus-within, input:checked, input:focus") || !getSelection().isCollapsed;

const FOCUSABLE = "a[href], button, input, summary";

/** Identifies a control across refreshes. Many rows have the same link, so its row's links are part of it. */
function identity(control) {
  const links = control.closest("tr, li")?.querySelectorAll("a[href]") ?? [];
  const own = [control.tagName, control.getAttribute("href"), control.getAttribute("name")];
  return [...own, ...[...links].map((link) => link.getAttribute("href"))].join(" ");
}

/** Replaces the page's content, and keeps the keyboard focus on the same control. */
function replaceContent(fresh) {
  const focused = live.contains(document.activeElement) ? identity(document.activeElement) : null;
  const alike = () => [...live.querySelectorAll(FOCUSABLE)].filter((control) => identity(control) === focused);
  const place = alike().indexOf(document.activeElement);
  enrich(fresh);
  live.replaceChildren(...fresh.childNodes);
  alike()[place]?.focus({ preventScroll: true });
}

async function refresh() {
  if (document.hidden || busy()) return;
  try {
    const answer = await fetch(location.href);
    if (answer.status === 401) return leave();
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const fresh = page.getElementById("main");
    stale.hidden = answer.ok && fresh !== null;
    // The reader may have started to select while the request was in flight.
    if (stale.hidden && !busy()) replaceContent(fresh);
  } catch {
    stale.hidden = false;
  }
}
if (live) setInterval(refresh, 5000);
