// Helpers that create HTML and SVG elements, update them without disturbing the user, and notify screen readers.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

/** Add attributes, listeners and children to an element. Values that are null, undefined or false are skipped. */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    // The console's Content-Security-Policy forbids style attributes, so each property is set separately.
    else if (name === "style") for (const [one, of] of Object.entries(value)) element.style.setProperty(one, of);
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((one) => one !== null && one !== undefined && one !== false));
  return element;
}

const splitSelector = (selector) => selector.split(".");

/** Create an HTML element, such as `make("button.quiet", { onclick }, "text")`. */
export function make(selector, attributes, ...children) {
  const [tag, ...classes] = splitSelector(selector);
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(" ");
  return fill(element, attributes, children);
}

/** Split a message into text and the code that it has in backticks. */
export const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", {}, part) : part));

/** Render a null, so that it differs both from empty text and from the text "null". */
export const renderNull = () => make("span.null", {}, "null");

/** Create an SVG element, with the same arguments as `make`. */
export function makeSvg(selector, attributes, ...children) {
  const [tag, ...classes] = splitSelector(selector);
  const element = document.createElementNS(SVG, tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  return fill(element, attributes, children);
}

export function announce(text) {
  byId("said").textContent = text;
}

/** Create a row of toggle buttons. Each of `options` is [value, text]. */
export function toggleGroup(label, options, chosen, pick) {
  return make("span.joined", { role: "group", "aria-label": label }, options.map(([value, text]) =>
    make("button", { type: "button", "aria-pressed": String(value === chosen), onclick: () => pick(value) }, text)));
}

/** Create a labelled drop-down. Each of `options` is [value, text]. */
export function select(label, options, chosen, pick) {
  const element = make("select", { onchange: () => pick(element.value) }, options.map(([value, text]) => make("option", { value }, text)));
  element.value = chosen;
  return make("label.choice", {}, label, element);
}

/**
 * Return a function that finds the focused element's replacement after a redraw, by `data-key` or else by tag and text.
 */
function rememberFocus(container) {
  const one = document.activeElement;
  if (one === container || !container.contains(one)) return () => null;
  const { key } = one.dataset, text = one.textContent, alike = () => [...container.querySelectorAll(one.localName)].filter((other) => other.textContent === text);
  const order = alike().indexOf(one);
  return () => (key ? container.querySelector(`[data-key="${CSS.escape(key)}"]`) : alike()[order]);
}

/** Replace a container's children, preserving the focus, the scroll position and open <details> elements. */
export function replace(container, ...children) {
  const focused = rememberFocus(container), folds = () => [...container.querySelectorAll("details")];
  const open = folds().filter((one) => one.open).map((one) => one.className);
  container.replaceChildren(...children.flat(Infinity).filter(Boolean));
  for (const one of folds()) one.open ||= open.includes(one.className);
  focused()?.focus({ preventScroll: true });
}

/** Replace a container's children, unless the user is using a field or popover in it. */
export function render(container, ...children) {
  whenPointerReleased(container, () => {
    if (!container.querySelector(":popover-open") && !(container.contains(document.activeElement) && document.activeElement.matches("select, input, textarea"))) replace(container, ...children);
  });
}

/** Close the menu that contains the clicked item. */
export const closeMenu = (event) => { event.currentTarget.closest("details").open = false; };

let pressed = null;
const postponed = new Map();

/**
 * Run `redraw` now, or after the pointer is released if it is pressed inside `container`, so that a click or drag ends
 * on the element where it began. A newer redraw replaces a postponed one.
 */
export function whenPointerReleased(container, redraw) {
  postponed.delete(container);
  if (pressed && pressed !== container && container.contains(pressed)) postponed.set(container, { target: pressed, redraw });
  else redraw();
}

function release() {
  if (!pressed) return;
  pressed = null;
  // Run after the click handler, which may already have replaced the container's content.
  setTimeout(() => {
    for (const [container, { target, redraw }] of [...postponed]) {
      postponed.delete(container);
      if (container.contains(target)) whenPointerReleased(container, redraw);
    }
  });
}

addEventListener("pointerdown", (event) => { if (!event.button) pressed = event.target; }, true);
for (const kind of ["pointerup", "pointercancel"]) addEventListener(kind, release, true);
// A native browser menu swallows the pointerup event.
addEventListener("pointermove", (event) => event.buttons || release(), true);
addEventListener("change", release, true);
