// Elements, pictures, and a word to screen readers.

const SVG = "http://www.w3.org/2000/svg";

export const at = (id) => document.getElementById(id);

/** What is null, undefined or false is left out, of attributes as of children. */
function fill(made, given, children) {
  for (const [name, value] of Object.entries(given ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") made.addEventListener(name.slice(2), value);
    // Text in a style attribute is what the page's own policy forbids.
    else if (name === "style") for (const [one, of] of Object.entries(value)) made.style.setProperty(one, of);
    else made.setAttribute(name, value === true ? "" : value);
  }
  made.append(...children.flat(Infinity).filter((one) => one !== null && one !== undefined && one !== false));
  return made;
}

const named = (what) => what.split(".");

/** make("button.quiet", { onclick }, "text") */
export function make(what, given, ...children) {
  const [tag, ...classes] = named(what);
  const made = document.createElement(tag);
  if (classes.length) made.className = classes.join(" ");
  return fill(made, given, children);
}

/** The same inside a picture. */
export function draw(what, given, ...children) {
  const [tag, ...classes] = named(what);
  const made = document.createElementNS(SVG, tag);
  if (classes.length) made.setAttribute("class", classes.join(" "));
  return fill(made, given, children);
}

export function say(text) {
  at("said").textContent = text;
}

/** Options as buttons beside each other; `options`: [value, text]. */
export function choice(label, options, chosen, pick) {
  return make("span.joined", { role: "group", "aria-label": label }, options.map(([value, text]) =>
    make("button", { type: "button", "aria-pressed": String(value === chosen), onclick: () => pick(value) }, text)));
}

/** `options`: [value, text]. */
export function select(label, options, chosen, pick) {
  const made = make("select", { onchange: () => pick(made.value) }, options.map(([value, text]) => make("option", { value }, text)));
  made.value = chosen;
  return make("label.choice", {}, label, made);
}

/** How to find what has the focus once something else stands in its place: by its key, else by its kind and text. */
function focusedIn(place) {
  const one = document.activeElement;
  if (one === place || !place.contains(one)) return () => null;
  const { key } = one.dataset, text = one.textContent, alike = () => [...place.querySelectorAll(one.localName)].filter((other) => other.textContent === text);
  const order = alike().indexOf(one);
  return () => (key ? place.querySelector(`[data-key="${CSS.escape(key)}"]`) : alike()[order]);
}

/** Replaces what a place shows. The focus stays, and so does what is in sight or folded out. */
export function replace(place, ...children) {
  const focused = focusedIn(place), folds = () => [...place.querySelectorAll("details")];
  const open = folds().filter((one) => one.open).map((one) => one.className);
  place.replaceChildren(...children.flat(Infinity).filter(Boolean));
  for (const one of folds()) one.open ||= open.includes(one.className);
  focused()?.focus({ preventScroll: true });
}

/** The same, unless somebody is using it. */
export function put(place, ...children) {
  whenFree(place, () => {
    if (!place.querySelector(":popover-open") && !(place.contains(document.activeElement) && document.activeElement.matches("select, input, textarea"))) replace(place, ...children);
  });
}

/** For a click on a menu: it folds in, as it has done its job. */
export const foldIn = (event) => { event.currentTarget.closest("details").open = false; };

let pressed = null;
const postponed = new Map();

/**
 * `redraw` runs now, or once the pointer lets go of what it holds in `place`: a click or a drag ends with the element
 * that it began on. It is dropped if a newer one comes first.
 */
export function whenFree(place, redraw) {
  postponed.delete(place);
  if (pressed && pressed !== place && place.contains(pressed)) postponed.set(place, { held: pressed, redraw });
  else redraw();
}

function release() {
  if (!pressed) return;
  pressed = null;
  // Behind the click, which may have filled the place with something else.
  setTimeout(() => {
    for (const [place, { held, redraw }] of [...postponed]) {
      postponed.delete(place);
      if (place.contains(held)) whenFree(place, redraw);
    }
  });
}

addEventListener("pointerdown", (event) => { if (!event.button) pressed = event.target; }, true);
for (const kind of ["pointerup", "pointercancel"]) addEventListener(kind, release, true);
// A menu of the browser takes the end of a press for itself.
addEventListener("pointermove", (event) => event.buttons || release(), true);
addEventListener("change", release, true);
