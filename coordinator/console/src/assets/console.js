// Keeps a page up to date, draws its maps, follows its log, and lets the keyboard do what the mouse does.

import { drawNodes } from "./drawing.js";
import "./forms.js";
import { chooseTo, readGrid, tally, taskAt } from "./grid.js";
import { chooseLog, isRead, readLog, showLog } from "./log.js";
import { uploadPackage } from "./upload.js";

let unsaid;
const say = (original) => {
  clearTimeout(unsaid);
  const text = original.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (time) => new Date(time).toLocaleString());
  const message = document.getElementById("said");
  message.textContent = text;

  // A message of several lines stays on the screen, so that the user can copy it.
  if (text === "…" || text.includes("\n")) return;
  unsaid = setTimeout(() => {
    // A form may have shown its own message in the meantime.
    if (message.textContent === text) message.textContent = "";
  }, 10_000);
};

// -- what a part of a page needs once it is there ---------------------------------------------------------------------

/** Labels a tick with its time of day, or with its date on an axis of several days. Usage counts days by UTC. */
const tick = (at, axis) => {
  const isByDay = Date.now() - new Date(axis.querySelector("time").dateTime) > 2 * 86_400_000;
  return at.toLocaleString([], isByDay ? { month: "short", day: "numeric", timeZone: "UTC" } : { timeStyle: "short" });
};

const times = (part) => {
  const today = new Date().toDateString();
  for (const time of part.querySelectorAll("time")) {
    const at = new Date(time.dateTime);
    const isToday = at.toDateString() === today;
    time.title = at.toString();
    if (time.closest(".ticks")) time.textContent = tick(at, time.closest(".ticks"));
    else if (time.closest(".planned")) time.textContent = at.toLocaleString([], { timeStyle: "short", dateStyle: isToday ? undefined : "medium" });
    else time.textContent = isToday ? at.toLocaleTimeString() : at.toLocaleString();
  }
};

/** Copies the headings of wide tables to their cells, so that the style sheet can wrap the rows on a phone. */
const labelCells = (part) => {
  for (const table of part.querySelectorAll("table:not(.data):has(thead th:nth-child(4))")) {
    const headings = [...table.tHead.rows[0].cells].map((cell) => (cell.querySelector(".unseen") ? "" : cell.textContent));
    table.classList.add("wrapped");
    for (const cell of table.querySelectorAll("td")) if (headings[cell.cellIndex]) cell.dataset.label = headings[cell.cellIndex];
  }
};

const map = (canvas) => (canvas.dataset.cells ? drawNodes(canvas, canvas.dataset.cells) : readGrid(canvas));

const dress = (part) => {
  times(part);
  labelCells(part);
  part.querySelectorAll("canvas").forEach(map);
  part.querySelectorAll(".log").forEach(readLog);
};

setInterval(() => {
  if (document.hidden) return;
  for (const log of document.querySelectorAll(".log")) {
    if (log.querySelector("[data-following]")?.checked) readLog(log);
  }
}, 1000);
// Retry logs that could not be read: the task may have started, or its worker may be back.
setInterval(() => {
  if (document.hidden) return;
  for (const log of document.querySelectorAll(".log:has([data-obstacle]:not(:empty))")) readLog(log);
}, 5000);

// -- news -------------------------------------------------------------------------------------------------------------

// Lists do not jump under the pointer: rows that are new wait until they are asked for, or the pointer is elsewhere.
const name = (row) => row.querySelector("a")?.getAttribute("href");
// A row that follows the user's own action, such as a new container, has been asked for.
let expectsRowsUntil = 0;
document.addEventListener("submit", () => (expectsRowsUntil = Date.now() + 15_000), true);
const holdBack = (section, fresh) => {
  if (Date.now() < expectsRowsUntil) return;
  const known = new Set([...section.querySelectorAll("tbody tr:not([hidden])")].map(name));
  if (!known.size || !section.matches(":hover")) return;
  const rows = [...fresh.querySelectorAll("tbody tr")].filter((row) => !known.has(name(row)));
  if (!rows.length) return;
  for (const row of rows) row.hidden = true;
  const button = document.createElement("button");
  button.type = "button";
  button.dataset.news = "";
  button.textContent = `${rows.length} new`;
  rows[0].closest("table").before(button);
};

/** Carries the user's selection of tasks over to the updated section. */
const keepChosen = (section, fresh) => {
  const boxes = new Map([...fresh.querySelectorAll(".choose")].map((box) => [box.value, box]));
  for (const { value } of section.querySelectorAll(".choose:checked")) if (boxes.has(value)) boxes.get(value).checked = true;
  const [field, old] = [fresh, section].map((part) => part.querySelector("#chosen [name=tasks]"));
  if (field && old) field.value = old.value;
};

/** The parts of a page that the coordinator updates. */
const SECTIONS = "main > section, #majority";
const waiting = new Map();
/** Each part as the coordinator sent it last, so that news without a change leaves it alone. */
const shown = new Map([...document.querySelectorAll(SECTIONS)].map((section) => [section.id, section.innerHTML]));
/** The element under the pressed pointer. Replacing it now would lose the click. */
let pressed;
/** Exchanges a part of the page for a newer one, or for one that was asked for. */
const place = ({ id, html }, isWanted) => {
  const section = document.getElementById(id);
  const fresh = document.createElement("section");
  fresh.innerHTML = html;
  const text = fresh.innerHTML;
  // This update replaces any postponed one.
  waiting.delete(id);
  if (!section || shown.get(id) === text || section.querySelector("form.fields")) return;
  // A part that is in use stays as it is, and shows that its updates are paused. Links and logs stay, whatever is new.
  const active = section.contains(document.activeElement) ? document.activeElement : undefined;
  const isInUse = !isWanted && ((active && !active.matches("a, pre")) || section.querySelector("details[open], .choose:checked") !== null);
  section.classList.toggle("held", isInUse);
  if (isInUse || section.contains(pressed ?? null)) {
    waiting.set(id, [{ id, html }, isWanted]);
    return;
  }
  shown.set(id, text);
  keepChosen(section, fresh);
  if (!isWanted) holdBack(section, fresh);
  // The log of the same attempt goes on, whatever else is new around it.
  const identify = (log) => `${log.querySelector("[data-log]").dataset.log} ${log.dataset.attempt}`;
  for (const log of fresh.querySelectorAll(".log")) {
    const old = [...section.querySelectorAll(".log")].find((old) => identify(old) === identify(log));
    if (old) log.replaceWith(old);
  }
  // So do pictures, which would be asked for again.
  const pictures = new Map([...section.querySelectorAll("img")].map((image) => [image.src, image]));
  for (const image of fresh.querySelectorAll("img")) if (pictures.has(image.src)) image.replaceWith(pictures.get(image.src));
  section.replaceChildren(...fresh.childNodes);
  const again = active?.isConnected ? active : active && [...section.querySelectorAll("a")].find((link) => link.getAttribute("href") === active.getAttribute("href"));
  again?.focus({ preventScroll: true });
  times(section);
  labelCells(section);
  section.querySelectorAll("canvas").forEach(map);
  section.querySelectorAll(".log").forEach((log) => isRead(log) || readLog(log));
  if (id === "tasks" || id === "picked") tally();
  if (id === "picked" && !isWanted && pin()) listen();
  if ((id === "tasks" || id === "picked") && !isWanted) pickFailure();
};
document.addEventListener("pointerdown", (event) => (pressed = event.button === 0 ? event.target : undefined), true);
for (const over of ["pointerup", "pointercancel"]) document.addEventListener(over, () => (pressed = undefined), true);
for (const over of ["focusout", "toggle", "change", "pointerup", "pointercancel"]) {
  document.addEventListener(over, () => setTimeout(() => [...waiting.values()].forEach((part) => place(...part)), 0), true);
}

// An old page shows that it is old. The coordinator sends a sign of life at least every five seconds.
const outdated = document.getElementById("outdated");
let asOf = Date.now();
let patience = asOf + 15_000;
const isCurrent = () => {
  asOf = Date.now();
  patience = asOf + 15_000;
  outdated.hidden = true;
};

let stream;
let hasNews = false;
const listen = () => {
  stream?.close();
  stream = undefined;
  hasNews = false;
  // Browsers open few connections to one address, and a hidden page needs none.
  if (document.hidden) return;
  stream = new EventSource(location.href);
  stream.onmessage = (news) => {
    hasNews = true;
    place(JSON.parse(news.data));
  };
  stream.addEventListener("now", isCurrent);
  // The page has gained or lost a section, as when its job is shared. A reload would lose typed text.
  stream.addEventListener("layout", ({ data }) => {
    const isChanged = JSON.parse(data) !== document.getElementById("main").dataset.layout;
    if (isChanged && !document.querySelector("form.fields")) location.reload();
  });
  // It tries again by itself, but not after a refusal, as when the user has been signed out.
  stream.onerror = () => {
    hasNews = false;
    patience = Math.min(patience, Date.now() + 6000);
    if (stream?.readyState === EventSource.CLOSED) setTimeout(listen, 3000);
  };
};
document.addEventListener("visibilitychange", () => {
  patience = Math.max(patience, Date.now() + 6000);
  listen();
});
setInterval(() => {
  if (document.hidden || Date.now() < patience || !outdated.hidden) return;
  outdated.querySelector("time").textContent = new Date(asOf).toLocaleTimeString();
  outdated.hidden = false;
  // A connection may be lost without an end.
  listen();
}, 1000);
// Some proxies hold back what comes bit by bit. Then the page is asked for as a whole.
setInterval(async () => {
  if (document.hidden || hasNews) return;
  const answer = await fetch(location.href).catch(() => undefined);
  // The session is over, and nothing may stay on the screen; or the page's subject was deleted.
  // A page with a form is not reloaded, because that would lose the typed text.
  if (answer?.status === 401 && document.querySelector("form.fields:not(.upload)")) return isCurrent();
  if (answer?.status === 401 || answer?.status === 404) location.reload();
  const text = answer?.ok ? await answer.text().catch(() => undefined) : undefined;
  if (text === undefined || hasNews) return;
  const page = new DOMParser().parseFromString(text, "text/html");
  for (const section of page.querySelectorAll(SECTIONS)) place({ id: section.id, html: section.innerHTML });
  isCurrent();
}, 5000);
window.addEventListener("pagehide", () => stream?.close());

// -- other views of a job's tasks, which come in the place of this one, so that nothing else moves -----------------------

/** The task whose log is shown stays the same, whatever is new: the page's address has it. */
const pin = () => {
  const task = document.querySelector("[data-picked]")?.dataset.picked;
  const url = new URL(location.href);
  if (!task || url.searchParams.get("task")) return false;
  url.searchParams.set("task", task);
  history.replaceState({ isDefaultTask: true }, "", url);
  return true;
};

/** A task that the user has not picked gives way to a failed one, once it has succeeded and left the list. */
const pickFailure = () => {
  const isUnlisted = !document.querySelector("#tasks tr[aria-current]");
  const hasSucceeded = document.querySelector("[data-picked] .state.done");
  const failed = document.querySelector("#tasks tr:has(.state.failed) a.pick");
  if (history.state?.isDefaultTask && isUnlisted && hasSucceeded && failed) pick(failed.href);
};

let views = 0;
const view = async (url) => {
  views += 1;
  const turn = views;
  stream?.close();
  const answer = await fetch(url).catch(() => undefined);
  const text = answer?.ok ? await answer.text().catch(() => undefined) : undefined;
  // Another one was asked for since.
  if (turn !== views) return;
  if (answer && text === undefined) location.reload();
  if (!answer) say("The coordinator does not answer requests at the moment.");
  const page = new DOMParser().parseFromString(text ?? "", "text/html");
  for (const section of page.querySelectorAll(SECTIONS)) place({ id: section.id, html: section.innerHTML }, true);
  pin();
  // Keys that are held down ask for many.
  setTimeout(() => turn === views && listen(), 300);
};

const isTasks = () => document.getElementById("picked") !== null;
const pick = (url) => {
  for (const row of document.querySelectorAll("tr:has(a.pick)")) row.toggleAttribute("aria-current", row.querySelector("a.pick").href === String(url));
  history.replaceState(null, "", url);
  view(url);
};
const pickId = (id) => {
  const url = new URL(location.href);
  url.searchParams.set("task", id);
  pick(url);
};
/** The next log of the list, or the one before. */
const step = (by) => {
  const rows = [...document.querySelectorAll("tr:has(a.pick)")];
  const to = rows.findIndex((row) => row.hasAttribute("aria-current")) + by;
  const next = to < rows.length ? rows[Math.max(0, to)]?.querySelector("a.pick") : document.querySelector(".pages [rel=next]");
  if (next) pick(next.href);
};
window.addEventListener("popstate", () => isTasks() && !location.hash && view(location.href));

document.addEventListener("click", (event) => {
  if (!isTasks() || event.ctrlKey || event.metaKey) return;
  const link = event.target.closest?.("a.pick, a.view, .chips a");
  const task = event.target.matches?.("canvas[data-map]") ? taskAt(event) : undefined;
  if (link) event.preventDefault();
  if (link?.matches(".pick") && event.shiftKey) chooseRows(link.closest("tr"));
  else if (link?.matches(".pick")) pick(link.href);
  else if (link) {
    history.pushState(null, "", link.href);
    view(link.href);
  } else if (task && event.shiftKey) chooseTo(event);
  else if (task?.id !== undefined) pickId(task.id);
  else if (task) location.href = task.page;
});

/** Ticks the rows from the one that was picked or ticked last to this one. */
let ticked;
const chooseRows = (row) => {
  const rows = [...document.querySelectorAll("tr:has(.choose)")];
  const from = rows.findIndex((row) => (ticked ? row.querySelector(".choose").value === ticked : row.hasAttribute("aria-current")));
  const ends = [Math.max(0, from), rows.indexOf(row)].sort((one, other) => one - other);
  for (const row of rows.slice(ends[0], ends[1] + 1)) row.querySelector(".choose").checked = true;
  tally();
};
document.addEventListener("click", (event) => {
  if (!event.target.matches?.(".choose")) return;
  if (event.shiftKey && event.target.checked) chooseRows(event.target.closest("tr"));
  ticked = event.target.checked ? event.target.value : undefined;
});

// -- what people do ---------------------------------------------------------------------------------------------------

/** Sends an action, and returns the coordinator's answer. */
const send = async (url, request) => {
  const answer = await fetch(url, request).catch(() => undefined);
  if (!answer) return { said: "The coordinator does not answer requests at the moment. When it is back, check whether the action was carried out." };
  if (answer.status === 401) {
    // The page that says how to sign in says this as well.
    location.hash = "not-done";
    location.reload();
  }
  const said = await answer.json().catch(() => ({ said: `The action failed: the server responded with ${answer.status} ${answer.statusText}.` }));
  return { ...said, isDone: answer.ok };
};

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (!form.matches(".deed")) return;
  event.preventDefault();
  const ask = event.submitter?.dataset.ask ?? form.dataset.ask;
  const chosen = form.id === "chosen" ? tally() : 0;
  const tasks = chosen === 1 ? "1 task" : `${chosen.toLocaleString()} tasks`;
  if (ask && !confirm(chosen ? ask.replace("the chosen tasks", tasks) : ask)) return;
  say("…");
  const body = new URLSearchParams(new FormData(form, event.submitter));
  const refusal = await uploadPackage(form, say).catch(String);
  if (refusal) return say(refusal);
  const headers = { accept: "application/json" };
  const { said, to, isDone } = await send(form.action, { method: "POST", body, headers });
  if (to) {
    // This page's subject may be deleted now, and the stream would ask for it again.
    stream?.close();
    sessionStorage.setItem("said", said);
    location.href = to;
    return;
  }
  // After a refusal, the form keeps what was typed, so that the user can correct it.
  if (!isDone) return say(said);

  if (form.id === "chosen") {
    form.reset();
    for (const box of document.querySelectorAll(".choose")) box.checked = false;
    tally();
  }
  form.closest("details")?.removeAttribute("open");
  document.activeElement?.blur();
  await view(location.href);
  say(said);
});

/** Returns whether the text was copied. Over plain HTTP there is no clipboard object, but a selection can still be copied. */
const copyText = async (text) => {
  if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => true, () => false);
  const focused = document.activeElement;
  const field = Object.assign(document.createElement("textarea"), { className: "clipboard", value: text, readOnly: true });
  document.body.append(field);
  field.select();
  const isDone = document.execCommand("copy");
  field.remove();
  focused?.focus();
  return isDone;
};

document.addEventListener("click", (event) => {
  const { close, copy, news } = event.target.dataset;
  if (close !== undefined) say("");
  if (copy !== undefined) copyText(copy).then((isDone) => say(isDone ? "Copied." : "The browser refused to copy. Select the text and copy it by hand."));
  if (news !== undefined) {
    for (const row of document.querySelectorAll("tbody tr[hidden]")) row.hidden = false;
    event.target.remove();
  }
  const source = event.target.closest?.("[data-log]");
  if (source) chooseLog(source);
  for (const menu of document.querySelectorAll("details.menu[open]")) if (!menu.contains(event.target)) menu.open = false;
});

document.addEventListener("input", (event) => {
  if (event.target.matches("[data-all]")) for (const box of document.querySelectorAll(".choose")) box.checked = event.target.checked;
  if (event.target.matches(".choose, [data-all], #chosen [name=tasks]")) tally();
  if (event.target.matches("[data-find]")) showLog(event.target.closest(".log"));
});

const KEYS = [
  ["/", "find"], ["g j", "jobs"], ["g t", "timeline"], ["g n", "nodes"], ["g p", "pools"], ["j, k", "next and previous row; in a job, the log of the next and previous task"], ["Enter", "open the row"],
  ["x", "choose the row"], ["l", "go to the log"], ["f", "start or stop following the log"], ["r", "retry the failed tasks"], ["?", "this list"],
];
const help = () => {
  const dialog = document.createElement("dialog");
  const list = document.createElement("ul");
  for (const [key, what] of KEYS) {
    const [item, name] = [document.createElement("li"), document.createElement("kbd")];
    name.textContent = key;
    item.append(name, ` ${what}`);
    list.append(item);
  }
  dialog.append(list);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
};

const move = (by) => {
  const rows = [...document.querySelectorAll("main tbody tr")].filter((row) => row.querySelector("a"));
  const at = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.max(0, Math.min(rows.length - 1, at + by))]?.querySelector("a")?.focus();
};

let before = "";
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches("input:not([type=checkbox]), textarea, select")) return;
  const key = before === "g" ? `g ${event.key}` : event.key;
  before = event.key === "g" ? "g" : "";
  const pages = { "g j": "", "g t": "/timeline", "g n": "/nodes", "g p": "/pools" };
  if (key in pages) location.href = `/lote/ui${pages[key]}`;
  else if (key === "/") document.querySelector("header input").focus();
  else if (key === "j" || key === "k") (isTasks() ? step : move)(key === "j" ? 1 : -1);
  else if (key === "x") (document.activeElement.closest("tr") ?? document.querySelector("tr[aria-current]"))?.querySelector(".choose")?.click();
  else if (key === "l") document.querySelector(".log pre")?.focus();
  else if (key === "f") document.querySelector("[data-following]")?.click();
  else if (key === "r") document.querySelector('.deed input[value="retry"]')?.form.querySelector("button").focus();
  else if (key === "?") help();
  else return;
  event.preventDefault();
});

// Show the message of the action that redirected to this page.
say(sessionStorage.getItem("said") ?? "");
sessionStorage.removeItem("said");
dress(document);
pin();
listen();
