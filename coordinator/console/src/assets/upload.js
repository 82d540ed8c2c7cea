// Brings files and folders to a container: several at once, large ones in parts, and says which were not stored.

const AT_ONCE = 4;
const PART = 16 * 1024 * 1024;
const TRIES = 3;

/** Sends one request, and repeats it if the connection is lost. Returns the reason if the request was refused. */
const put = async (url, body, type) => {
  let why = "the coordinator is not responding";
  for (let tried = 0; tried < TRIES; tried += 1) {
    const answer = await fetch(url, { method: "PUT", body, headers: type ? { "content-type": type } : {} }).catch(() => undefined);
    if (answer?.ok) return undefined;
    if (answer?.status === 401) return "you were signed out: run `lote console` and open its link in another tab, then try again";
    if (answer) {
      const said = await answer.json().catch(() => undefined);
      return said?.said ?? `the server responded with ${answer.status} ${answer.statusText}`;
    }
    await new Promise((done) => setTimeout(done, 1000 * (tried + 1)));
  }
  return why;
};

/** Sends a file; `tell` hears of each part that is there. */
const store = async (url, file, tell) => {
  if (file.size <= PART) {
    const why = await put(url, file, file.type);
    if (!why) tell(file.size);
    return why;
  }
  const upload = crypto.getRandomValues(new Uint32Array(2)).join("-");
  const parts = Math.ceil(file.size / PART);
  for (let part = 0; part < parts; part += 1) {
    const piece = file.slice(part * PART, (part + 1) * PART);
    const why = await put(`${url}?upload=${upload}&part=${part}`, piece);
    if (why) return why;
    tell(piece.size);
  }
  return put(`${url}?upload=${upload}&parts=${parts}`, undefined, file.type);
};

/** Files below what was dropped, with their paths. */
const below = async (entry, path = "") => {
  if (entry.isFile) {
    const file = await new Promise((done, fail) => entry.file(done, fail));
    return [{ name: path + file.name, file }];
  }
  const reader = entry.createReader();
  const found = [];
  for (;;) {
    const some = await new Promise((done, fail) => reader.readEntries(done, fail));
    if (!some.length) return found;
    for (const one of some) found.push(...(await below(one, `${path}${entry.name}/`)));
  }
};

const size = (bytes) => (bytes < 1024 * 1024 ? `${Math.ceil(bytes / 1024)} KiB` : `${(bytes / 1024 / 1024).toFixed(1)} MiB`);

/** Stores all of them, and lists those that were not. */
const bring = async (part, files) => {
  const [bar, said, failed] = [part.querySelector("progress"), part.querySelector("[role=status]"), part.querySelector("ul")];
  const total = files.reduce((sum, { file }) => sum + file.size, 0);
  const waiting = [...files];
  const lost = [];
  let [sent, done] = [0, 0];
  const show = () => {
    bar.value = total ? sent / total : done / files.length;
    said.textContent = `${done} of ${files.length} files, ${size(sent)} of ${size(total)}`;
  };
  failed.replaceChildren();
  bar.hidden = false;
  show();
  const work = async () => {
    for (let next = waiting.shift(); next; next = waiting.shift()) {
      const { name, file } = next;
      const url = part.dataset.upload + name.split("/").map(encodeURIComponent).join("/");
      const why = await store(url, file, (bytes) => { sent += bytes; show(); }).catch((error) => String(error));
      if (why) lost.push({ ...next, why });
      else done += 1;
      show();
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  bar.hidden = true;
  const uploaded = done === 1 ? "1 file was uploaded" : `${done} files were uploaded`;
  said.textContent = lost.length ? `${uploaded}, and ${lost.length} failed:` : `${uploaded}.`;
  for (const { name, why } of lost) {
    const item = document.createElement("li");
    item.textContent = `${name}: ${why}`;
    failed.append(item);
  }
  if (!lost.length) return;
  const again = document.createElement("button");
  again.type = "button";
  again.textContent = "Try these again";
  again.addEventListener("click", () => bring(part, lost));
  failed.append(again);
};

/** Uploads the zip file of a form for a new package, if this is such a form. Returns the reason if that failed. */
export const uploadPackage = async (form, say) => {
  const input = form.querySelector("[data-package]");
  if (!input) return undefined;
  const [file] = input.files;
  if ((await file.slice(0, 2).text()) !== "PK") return `${file.name} is not a zip file. Create one with \`zip -r\`.`;

  const names = [form.elements.application, form.elements.version].map((field) => encodeURIComponent(field.value.trim()));
  // The browser would resolve these as parts of the address.
  const dots = names.find((name) => name === "." || name === "..");
  if (dots) return `“${dots}” cannot be the name of an application or a version. Choose one with letters or digits.`;

  let sent = 0;
  return store([input.dataset.package, ...names].join("/"), file, (bytes) => {
    sent += bytes;
    if (sent < file.size) say(`Uploading: ${size(sent)} of ${size(file.size)}`);
  });
};

/** The path of a chosen file. Chromium turns a backslash in the file's name into a slash there. */
const pathOf = (file) => file.webkitRelativePath.slice(0, -file.name.length) + file.name;

const place = () => document.querySelector("[data-upload]");

document.addEventListener("change", async (event) => {
  const part = event.target.closest("[data-upload]");
  if (!part) return;
  const files = [...event.target.files].map((file) => ({ name: pathOf(file), file }));
  event.target.value = "";
  if (files.length) await bring(part, files);
});

for (const over of ["dragover", "drop", "dragleave"]) {
  document.addEventListener(over, async (event) => {
    const part = place();
    if (!part || !event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    part.classList.toggle("over", over === "dragover");
    if (over !== "drop") return;
    // They are known only until this handler has ended.
    const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    const found = await Promise.all(entries.map((entry) => below(entry))).catch(() => undefined);
    if (found) await bring(part, found.flat());
    else part.querySelector("[role=status]").textContent = "The dropped files cannot be read.";
  });
}

const here = place();
if (here) here.hidden = false;
