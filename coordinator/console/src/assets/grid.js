// The grid of a job's tasks: which one is under the pointer, which one is picked, and which are chosen by a form.

import { drawTasks } from "./drawing.js";

const STATES = { d: "done", r: "running", f: "failed", w: "waiting", c: "cancelled" };
const grids = new Map();

const runsOfStates = (text) => {
  let from = 0;
  return [...text.matchAll(/([a-zA-Z])(\d*)/g)].map(([, look, digits]) => {
    const length = Number(digits || 1);
    from += length;
    return { look, from: from - length, length };
  });
};

/** `7*3,a`: 7, 8, 9, a. */
const runsOfIds = (text) => {
  let from = 0;
  return text.split(",").filter(Boolean).map((run) => {
    const [first, digits = "1"] = run.split("*");
    const [length, width] = [Number(digits), first.match(/\d*$/)[0].length];
    from += length;
    const before = first.slice(0, first.length - width);
    return { first, before, width, number: Number(first.slice(before.length)), from: from - length, length };
  });
};

const read = (text) => {
  const [looks, ids] = text.split("\n");
  const states = runsOfStates(looks);
  const last = states.at(-1);
  return { text, states, ids: runsOfIds(ids ?? ""), total: last ? last.from + last.length : 0 };
};

/** The id of the task at a place; unknown at the end of jobs with very many names. */
const idAt = ({ ids }, place) => {
  const run = ids.findLast(({ from }) => from <= place);
  if (!run || place >= run.from + run.length) return undefined;
  return run.length === 1 ? run.first : run.before + String(run.number + place - run.from).padStart(run.width, "0");
};

const placeOf = ({ ids }, id) => {
  for (const { first, before, width, number, from, length } of ids) {
    if (id.toLowerCase() === first.toLowerCase()) return from;
    const digits = id.slice(before.length);
    const after = /^\d+$/.test(digits) ? Number(digits) - number : -1;
    const isHere = after > 0 && after < length && id.slice(0, before.length).toLowerCase() === before.toLowerCase();
    if (isHere && digits === String(number + after).padStart(width, "0")) return from + after;
  }
  return undefined;
};

/** Parses a selection such as `100-150, a..f` into ranges of grid positions, as the coordinator does. */
const spans = (grid, text) =>
  text.split(",").map((part) => part.trim()).filter(Boolean).flatMap((part) => {
    const ends = [part, ...part.split("..")].map((id) => placeOf(grid, id.trim()));
    if (ends[0] !== undefined) return [[ends[0], ends[0] + 1]];
    if (ends.length === 3 && ends[1] !== undefined && ends[2] !== undefined) return [[Math.min(ends[1], ends[2]), Math.max(ends[1], ends[2]) + 1]];
    const numbers = part.match(/^(\d+)\s*-\s*(\d+)$/)?.slice(1).map(Number);
    if (!numbers) return [];
    const [low, high] = [Math.min(...numbers), Math.max(...numbers)];
    return grid.ids.filter(({ before, width }) => !before && width).flatMap(({ number, from, length }) => {
      const [first, last] = [Math.max(low, number), Math.min(high, number + length - 1)];
      return first <= last ? [[from + first - number, from + last - number + 1]] : [];
    });
  });

const ticked = () => [...document.querySelectorAll(".choose:checked")].map((box) => box.value);

/** Without overlaps, and how many tasks the grid does not know. */
const chosen = (grid) => {
  const ticks = ticked().map((id) => grid && placeOf(grid, id));
  const known = ticks.filter((place) => place !== undefined).map((place) => [place, place + 1]);
  const written = grid ? spans(grid, document.querySelector("#chosen [name=tasks]")?.value ?? "") : [];
  const merged = [];
  for (const [from, to] of [...known, ...written].sort(([one], [other]) => one - other)) {
    const last = merged.at(-1);
    if (last && from <= last[1]) last[1] = Math.max(last[1], to);
    else merged.push([from, to]);
  }
  return { merged, others: ticks.length - known.length };
};

const canvas = () => document.querySelector("canvas[data-map]");
const gridOf = (canvas) => grids.get(canvas?.dataset.map);

const draw = (canvas) => {
  const grid = gridOf(canvas);
  if (!grid) return;
  const picked = document.querySelector("[data-picked]")?.dataset.picked;
  canvas.find = drawTasks(canvas, grid, {
    idAt: (place) => idAt(grid, place),
    lit: canvas.dataset.lit,
    picked: picked === undefined ? undefined : placeOf(grid, picked),
    chosen: chosen(grid).merged,
  });
};

/** Says how many tasks are chosen, and shows them. */
export const tally = () => {
  const form = document.getElementById("chosen");
  const { merged, others } = chosen(gridOf(canvas()));
  const count = merged.reduce((sum, [from, to]) => sum + to - from, others);
  form?.classList.toggle("some", count > 0);
  if (form) form.querySelector("output").textContent = count ? `${count.toLocaleString()} chosen` : "";
  if (canvas()) draw(canvas());
  return count;
};

export const readGrid = async (canvas) => {
  const url = canvas.dataset.map;
  draw(canvas);
  const answer = await fetch(url).catch(() => undefined);
  const text = answer?.ok ? await answer.text().catch(() => undefined) : undefined;
  if (text === undefined || (canvas.find && text === grids.get(url).text)) return;
  grids.set(url, read(text));
  if (canvas.isConnected) tally();
};

/** Returns the task under the pointer. If several tasks share a dot, a failed one is preferred. */
const under = (event) => {
  const grid = gridOf(event.target);
  const [from, to] = event.target.find?.(event.offsetX, event.offsetY) ?? [];
  if (from === undefined) return undefined;
  const here = grid.states.filter((run) => run.from < to && run.from + run.length > from);
  const run = here.find(({ look }) => look === "f" || look < "a") ?? here[0];
  const place = Math.max(from, run.from);
  return { grid, place, id: idAt(grid, place), look: run.look };
};

/** The task that is clicked: its id, or the page that finds it out. */
export const taskAt = (event) => {
  const found = under(event);
  return found && { id: found.id, page: `${event.target.dataset.map}/${found.place}` };
};

/** Chooses all tasks from the picked one to this one. */
export const chooseTo = (event) => {
  const [found, field] = [under(event), document.querySelector("#chosen [name=tasks]")];
  const picked = document.querySelector("[data-picked]")?.dataset.picked;
  const start = found && picked !== undefined ? placeOf(found.grid, picked) : undefined;
  if (!field || start === undefined || found.id === undefined) return;
  const ends = [start, found.place].sort((one, other) => one - other);
  const run = found.grid.ids.find(({ from, length }) => from <= ends[0] && ends[0] < from + length);
  const isCounted = !run.before && ends[1] < run.from + run.length;
  field.value = ends.map((place) => idAt(found.grid, place)).join(isCounted ? "-" : "..");
  tally();
};

/** The names of tasks with their inputs, by id. A name is fetched once the pointer rests on its task. */
const names = new Map();
let resting;
let pointer;
const readName = async (url, id) => {
  const answer = await fetch(`${url}/name/${encodeURIComponent(id)}`).catch(() => undefined);
  if (!answer?.ok) return;
  names.set(id, await answer.text());
  showTip(pointer);
};

const showTip = (event) => {
  clearTimeout(resting);
  const tip = document.querySelector(".tip");
  if (!tip) return;
  const found = event.target.matches?.("canvas[data-map]") ? under(event) : undefined;
  tip.hidden = !found;
  if (!found) return;
  const state = STATES[found.look] ?? `failed, reason ${found.look}`;
  if (found.id !== undefined && !names.has(found.id)) resting = setTimeout(readName, 80, event.target.dataset.map, found.id);
  tip.textContent = `${names.get(found.id) ?? found.id ?? `number ${found.place + 1}`}: ${state}`;
  const { offsetLeft, offsetTop, offsetWidth } = event.target;
  tip.style.left = `${offsetLeft + Math.min(event.offsetX + 12, offsetWidth - tip.offsetWidth)}px`;
  tip.style.top = `${offsetTop + event.offsetY + 18}px`;
};
document.addEventListener("pointermove", ({ target, offsetX, offsetY }) => showTip((pointer = { target, offsetX, offsetY })));
