// Shows the end of a task's log as a terminal would, and follows new output.

const KEPT = 4_000_000;
// Colours and bold, and what else is meant for a terminal: movements of its cursor, titles, links.
const COMMAND = /\x1b(?:\[([0-9;:]*)[ -/]*([@-~])|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[ -/]*[0-~])/g;

/** The texts of a line with the classes of each. `style` has those of what comes before, and of what comes after it then. */
const parts = (line, style) => {
  const found = [];
  let from = 0;
  const take = (to) => {
    if (to > from) found.push([line.slice(from, to), [...style].join(" ")]);
  };
  for (const command of line.matchAll(COMMAND)) {
    take(command.index);
    from = command.index + command[0].length;
    if (command[2] !== "m") continue;
    const codes = (command[1] || "0").split(/[;:]/).map(Number);
    while (codes.length) {
      const code = codes.shift();
      const colour = [...style].find((name) => name !== "bold");
      if (code === 0) style.clear();
      else if (code === 1) style.add("bold");
      else if (code === 22) style.delete("bold");
      else if ((code >= 30 && code <= 39) || (code >= 90 && code <= 97)) {
        style.delete(colour);
        if (code % 10 < 8) style.add(`ink-${code % 10}`);
      }
      // A colour of a larger palette has its number behind it.
      if (code === 38 || code === 48) codes.splice(0, codes[0] === 5 ? 2 : 4);
    }
  }
  take(line.length);
  return found;
};

/** A carriage return has the line begin once more, as progress bars do: what was written last is seen. */
const shown = (line, style) => {
  let last = [];
  for (const turn of line.split("\r")) {
    const found = parts(turn, style);
    if (found.length) last = found;
  }
  return last;
};

/** Writes what comes into an element; the last line may not have ended. */
const terminal = (element) => {
  const [style, open] = [new Set(), document.createElement("span")];
  let rest = "";
  const nodes = (line, style, end) => {
    const all = document.createDocumentFragment();
    for (const [text, classes] of shown(line, style)) {
      if (classes) all.append(Object.assign(document.createElement("span"), { className: classes, textContent: text }));
      else all.append(text);
    }
    all.append(end);
    return all;
  };
  element.replaceChildren(open);
  return (text) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop();
    const all = document.createDocumentFragment();
    for (const line of lines) all.append(nodes(line, style, "\n"));
    all.normalize();
    open.before(all);
    open.replaceChildren(nodes(rest, new Set(style), ""));
  };
};

const logs = new Map();

const sources = (log) => [...log.querySelectorAll("[data-log]")];
const press = (log, source) => {
  for (const one of sources(log)) one.setAttribute("aria-pressed", String(one === source));
  log.querySelector("[data-whole]").href = `${source.dataset.log}?whole=yes`;
};

/** Reads the output since the last call, or the end of a newly opened file. Returns the file's length. */
const read = async (log, source) => {
  const url = source.dataset.log;
  const known = logs.get(log);
  const goesOn = known?.url === url;
  const answer = await fetch(goesOn ? `${url}?from=${known.length}` : url).catch(() => undefined);
  const said = await answer?.text().catch(() => undefined);
  // Another one may have been chosen while this one came.
  if (!answer?.ok || said === undefined || !log.isConnected || source.getAttribute("aria-pressed") !== "true") return undefined;
  // Another read was faster, so this text may be there already.
  if (logs.get(log) !== known) return read(log, source);
  // A log belongs to one attempt. If the task has started again, it has a new log.
  const attempt = answer.headers.get("x-lote-attempt");
  if (goesOn && attempt !== known.attempt) {
    logs.delete(log);
    return read(log, source);
  }
  const obstacle = decodeURIComponent(answer.headers.get("x-lote-obstacle") ?? "");
  log.querySelector("[data-obstacle]").textContent = obstacle;
  const element = log.querySelector("pre");
  if (obstacle) {
    // Keep the text that was already read from this file.
    if (!goesOn) element.textContent = "";
    return undefined;
  }
  const length = Number(answer.headers.get("x-lote-length") || 0);
  const isNew = !goesOn || length < known.length;
  const text = (isNew ? "" : known.text) + said;
  const isCut = text.length > KEPT;
  const isAtEnd = isNew || element.scrollTop + element.clientHeight >= element.scrollHeight - 20;
  logs.set(log, { url, attempt, length, text: isCut ? text.slice(-KEPT / 2) : text, write: isNew || isCut ? undefined : known.write });
  const { write } = logs.get(log);
  if (write && said) write(said);
  else if (isNew || said) showLog(log);
  if (isAtEnd) element.scrollTop = element.scrollHeight;
  return length;
};

/** Until one of them is chosen, the one that has something is read. */
export const readLog = async (log) => {
  const pressed = sources(log).find((source) => source.getAttribute("aria-pressed") === "true");
  if (!pressed) return;
  const length = await read(log, pressed);
  const other = sources(log).find((source) => source !== pressed);
  if (length !== 0 || !other || log.dataset.chosen) return;
  press(log, other);
  if (!(await read(log, other)) && !log.dataset.chosen) press(log, pressed);
};

export const chooseLog = (source) => {
  const log = source.closest(".log");
  log.dataset.chosen = "";
  press(log, source);
  readLog(log);
};

export const isRead = (log) => logs.has(log);

/** All of it, or the lines that are looked for. */
export const showLog = (log) => {
  const [element, wanted] = [log.querySelector("pre"), log.querySelector("[data-find]").value.toLowerCase()];
  const known = logs.get(log);
  if (!known) return;
  known.write = undefined;
  if (!wanted) {
    element.textContent = known.text ? "" : "(no output)";
    if (!known.text) return;
    known.write = terminal(element);
    known.write(known.text);
    return;
  }
  const plain = (line) => shown(line, new Set()).map(([text]) => text).join("");
  const lines = known.text.split("\n").map(plain).filter((line) => line.toLowerCase().includes(wanted));
  element.replaceChildren();
  for (const line of lines.slice(-10_000)) {
    const at = line.toLowerCase().indexOf(wanted);
    const mark = document.createElement("mark");
    mark.textContent = line.slice(at, at + wanted.length);
    element.append(line.slice(0, at), mark, `${line.slice(at + wanted.length)}\n`);
  }
  if (!lines.length) element.textContent = "No line matches.";
};
