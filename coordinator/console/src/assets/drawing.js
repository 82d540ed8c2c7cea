// Maps: a dot for each task of a job, a square for each node, in the colours of the style sheet.

const colours = (element) => {
  const style = getComputedStyle(element);
  return (name) => style.getPropertyValue(`--${name}`);
};
const STATES = { d: "past", r: "running", f: "failed", w: "waiting", c: "cancelled", i: "idle", u: "unknown" };

const prepare = (canvas, height) => {
  const scale = window.devicePixelRatio || 1;
  const width = Math.max(canvas.clientWidth, 100);
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.height = `${height}px`;
  const paint = canvas.getContext("2d");
  paint.scale(scale, scale);
  return [paint, width];
};

/** How much of its room a task takes: they differ without colours as well. */
const SIZES = { d: 0.7, r: 0.93, w: 0.4, c: 0.5 };
const HEIGHT = 260;
const GUTTER = 44;

/** Draws all tasks; gives a function from a point to the places of the tasks there, from and to. */
export const drawTasks = (canvas, { states, total }, { idAt, lit, picked, chosen }) => {
  const width = Math.max(canvas.clientWidth, 100);
  // As large as they can be, so that all have room. Large ones are in rows that one can count.
  const columnsOf = (side) => {
    const columns = Math.floor((width - (side > 7 ? GUTTER : 0)) / side);
    return side > 7 && columns > 20 ? columns - (columns % 10) : columns;
  };
  let side = 15;
  while (side > 1 && Math.ceil(total / columnsOf(side)) * side > HEIGHT) side -= 1;
  const [columns, left] = [columnsOf(side), side > 7 ? GUTTER : 0];
  const rows = Math.min(Math.ceil(total / columns), Math.floor(HEIGHT / side));
  const each = Math.max(1, total / (columns * rows));
  const [paint] = prepare(canvas, rows * side);
  const colour = colours(canvas);
  const fill = (from, to, size) => {
    const gap = (side * (1 - size)) / 2;
    for (let dot = from; dot < to; ) {
      const [x, y] = [dot % columns, Math.floor(dot / columns)];
      const length = side > 3 ? 1 : Math.min(columns - x, to - dot);
      paint.fillRect(left + x * side + gap, y * side + gap, length * side - 2 * gap, side - 2 * gap);
      dot += length;
    }
  };
  const dots = (from, to) => [Math.floor(from / each), Math.max(Math.floor(from / each) + 1, Math.floor(to / each))];
  const isFailed = ({ look }) => look === "f" || look < "a";
  paint.textAlign = "center";
  paint.textBaseline = "middle";
  paint.font = `700 ${side - 4}px system-ui, sans-serif`;
  // Failed tasks are drawn last and at least three pixels wide, so that they stay visible.
  for (const run of [...states.filter((run) => !isFailed(run)), ...states.filter(isFailed)]) {
    const [from, to] = dots(run.from, run.from + run.length);
    const size = SIZES[run.look] ?? (side > 3 ? 0.93 : 3 / side);
    paint.globalAlpha = lit && lit !== run.look ? 0.2 : 1;
    paint.fillStyle = colour(STATES[run.look] ?? "failed");
    fill(from, to, side > 3 || isFailed(run) ? size : 1);
    if (side < 11 || !isFailed(run) || run.look === "f") continue;
    paint.fillStyle = colour("ground");
    for (let dot = from; dot < to; dot += 1) paint.fillText(run.look, left + ((dot % columns) + 0.5) * side, (Math.floor(dot / columns) + 0.55) * side);
  }
  paint.globalAlpha = 0.4;
  paint.fillStyle = colour("running");
  for (const [from, to] of chosen) fill(...dots(from, to), 1);
  paint.globalAlpha = 1;
  if (picked !== undefined) {
    const [dot] = dots(picked, picked);
    paint.strokeStyle = colour("text");
    paint.lineWidth = 2;
    const room = Math.max(side, 6);
    paint.strokeRect(left + (dot % columns) * side + (side - room) / 2 + 1, Math.floor(dot / columns) * side + (side - room) / 2 + 1, room - 2, room - 2);
  }
  if (left) {
    paint.fillStyle = colour("soft");
    paint.font = "11px system-ui, sans-serif";
    paint.textAlign = "right";
    for (let row = 0; row < rows; row += 1) paint.fillText(idAt(row * columns) ?? "", left - 6, (row + 0.5) * side, left - 6);
  }
  return (x, y) => {
    const [column, row] = [Math.floor((x - left) / side), Math.floor(y / side)];
    const from = Math.floor((row * columns + column) * each);
    const isThere = column >= 0 && column < columns && row >= 0 && from < total;
    return isThere ? [from, Math.min(total, Math.max(from + 1, Math.floor((row * columns + column + 1) * each)))] : undefined;
  };
};

/** A square for each node; pools are apart. */
export const drawNodes = (canvas, text) => {
  const total = text.length;
  const width = Math.max(canvas.clientWidth, 100);
  const side = Math.max(5, Math.min(18, Math.floor(Math.sqrt((width * 400) / Math.max(total, 1)))));
  const columns = Math.floor(width / side);
  const pools = text.split("|");
  const height = pools.reduce((sum, pool) => sum + Math.ceil(pool.length / columns) * side + 4, 0);
  const [paint] = prepare(canvas, height);
  const colour = colours(canvas);
  let top = 0;
  for (const pool of pools) {
    [...pool].forEach((letter, at) => {
      // A digit says how much of the node is in use.
      paint.globalAlpha = letter in STATES ? 1 : 0.12 + (0.88 * Number(letter)) / 9;
      paint.fillStyle = colour(STATES[letter] ?? "running");
      paint.fillRect((at % columns) * side, top + Math.floor(at / columns) * side, side - 1, side - 1);
    });
    top += Math.ceil(pool.length / columns) * side + 4;
  }
};
