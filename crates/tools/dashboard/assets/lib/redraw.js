// Schedules drawing. The whole page is drawn from the current state, at most once per frame.

/** Changes that stream in from the cluster are drawn together, so that a busy cluster leaves time for input. */
const BATCH_MS = 200;
/** Ages and durations on the page advance this often. */
const TICK_MS = 1000;

let draw = () => {};
let isRequested = false;
let isBatching = false;

/** @param {() => void} drawPage */
export function startDrawing(drawPage) {
  draw = drawPage;
  for (const type of ['click', 'input', 'change', 'submit']) addEventListener(type, redraw);
  setInterval(redraw, TICK_MS);
  redraw();
}

export function redraw() {
  if (isRequested) return;
  isRequested = true;
  requestAnimationFrame(() => {
    isRequested = false;
    draw();
  });
}

export function redrawSoon() {
  if (isBatching) return;
  isBatching = true;
  setTimeout(() => {
    isBatching = false;
    redraw();
  }, BATCH_MS);
}
