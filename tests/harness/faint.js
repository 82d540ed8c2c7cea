// What of a page is harder to see than the guidelines of the W3C allow: text below 4.5:1, and marks, fields and buttons below 3:1.
() => {
  const parts = (colour) => (colour.match(/[\d.]+/g) ?? []).map(Number);
  const over = (colour, ground, opacity = 1) => {
    const [red, green, blue, alpha = 1] = parts(colour);
    return [red, green, blue].map((part, at) => part * alpha * opacity + ground[at] * (1 - alpha * opacity));
  };
  const grounds = new Map([[null, [255, 255, 255]]]);
  const ground = (element) => {
    if (!grounds.has(element)) grounds.set(element, over(getComputedStyle(element).backgroundColor, ground(element.parentElement)));
    return grounds.get(element);
  };
  const light = (rgb) => {
    const [red, green, blue] = rgb.map((part) => part / 255).map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const faint = new Set();
  const check = (element, colour, least, below = ground(element), opacity = 1) => {
    const [low, high] = [light(over(colour, below, opacity)), light(below)].sort((one, other) => one - other);
    const contrast = (high + 0.05) / (low + 0.05);
    if (contrast < least) faint.add(`${contrast.toFixed(2)}:1, ${colour} on ${below.map(Math.round)}: ${element.outerHTML.slice(0, 90)}`);
  };
  const isSeen = (element) => element.checkVisibility({ visibilityProperty: true }) && element.getBoundingClientRect().right > 0;

  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const element = texts.currentNode.parentElement;
    if (!texts.currentNode.data.trim() || !isSeen(element)) continue;
    const style = getComputedStyle(element);
    check(element, element.closest("svg") ? style.fill : style.color, 4.5);
  }
  for (const field of document.querySelectorAll("input:not([type=checkbox], [type=radio]), select, textarea, button, .button")) {
    const style = getComputedStyle(field);
    if (isSeen(field) && style.borderTopWidth !== "0px") check(field, style.borderTopColor, 3, ground(field.parentElement));
  }
  for (const mark of document.querySelectorAll("svg path, svg rect")) {
    const style = getComputedStyle(mark);
    // The timeline's blocks and a pipeline's stages are pale behind their labels, and their outlines carry the contrast.
    const kind = style.fill === "none" || mark.closest(".band, .stage") ? "stroke" : "fill";
    if (style[kind] !== "none" && isSeen(mark)) check(mark, style[kind], 3, ground(mark), style[`${kind}Opacity`]);
  }
  // Shapes before words, and maps, are drawn in these.
  const probe = document.body.appendChild(document.createElement("span"));
  for (const name of ["done", "past", "running", "failed", "waiting", "cancelled", "idle", "unknown"]) {
    probe.style.color = `var(--${name})`;
    check(probe, getComputedStyle(probe).color, 3);
  }
  probe.remove();
  return [...faint];
}
