// Building blocks of the administration screens: fields, forms that call the API, sections and small tables.

import { updateView } from "./url_state.js";
import { LoginRequiredError, NetworkError, logIfBug } from "./api.js";
import { announce, make } from "./dom.js";

let lastId = 0;

/** Return the message of an error, and mark a denial by the ACLs as such. */
export const describeFailure = (error) => (error.status === 403 ? `Permission denied. ${error.message}` : error.message);

/** Return the message for a failed request that was meant to change something. */
export function describeError(error) {
  if (error instanceof LoginRequiredError) return "Your session has ended. Log in again.";
  if (error instanceof NetworkError) return "The node did not respond, so the change may or may not have been made. Check before you try again.";
  if (error.status === 504) return `${error.message} The change may still have been made. Check before you try again.`;
  return describeFailure(error);
}

export const textInput = (attributes) => make("input", { spellcheck: "false", autocomplete: "off", autocapitalize: "none", ...attributes });

/** Create a drop-down. Each of `options` is a value or [value, text]. */
export function choiceInput(options, attributes) {
  return make("select", attributes, options.map((one) => (Array.isArray(one) ? one : [one, one])).map(([value, text]) => make("option", { value }, text)));
}

/** Put a label above an input, and an optional hint below it. */
export function field(label, input, hint) {
  input.id ||= `field-${++lastId}`;
  if (hint) input.setAttribute("aria-describedby", `${input.id}-hint`);
  return make("div.field", {}, make("label", { for: input.id }, label), input, hint && make("small", { id: `${input.id}-hint` }, hint));
}

/**
 * Create a form whose submit button is labelled `action` and calls `run()`. An error that `run` throws is shown in the
 * form. If it returns a message (any element or text), that is shown and announced, and the console is refreshed.
 * `buttons` follow the submit button. Create a form once, not in every refresh, so that it keeps the user's input.
 */
export function actionForm({ action, run, buttons, isDestructive = false }, ...children) {
  const problem = make("p.refusal", { role: "alert" }), outcome = make("span.outcome");
  // A request often ends before the second click of a double click, or before a held key repeats. That would then send
  // the request again, or confirm the next dialog unread.
  const ignoreRepeat = (event) => { if (event.detail > 1 || (event.repeat && event.key === "Enter" && event.target.localName !== "textarea")) event.preventDefault(); };
  const button = make(isDestructive ? "button.main.danger" : "button.main", { onclick: ignoreRepeat }, action);
  const submit = async (event) => {
    event.preventDefault();
    // A disabled button would lose the keyboard focus.
    if (button.ariaDisabled === "true") return;
    button.ariaDisabled = "true";
    problem.textContent = outcome.textContent = "";
    try {
      const message = await run();
      if (!message) return;
      outcome.append(message);
      announce(outcome.textContent);
      updateView({});
    } catch (error) {
      logIfBug(error);
      problem.textContent = describeError(error);
    } finally {
      button.ariaDisabled = null;
    }
  };
  return make("form.action", { onsubmit: submit, onkeydown: ignoreRepeat }, children, problem, make("div.line", {}, button, buttons, outcome));
}

/** Create a section with a heading. */
export function section(title, ...children) {
  const id = `section-${++lastId}`;
  return make("section.block", { "aria-labelledby": id }, make("h3", { id }, title), children);
}

/**
 * Create a table. A column is {name, cell(row), isRight}, and the first column labels its row. Give a button in a cell
 * a unique `data-key`, so that it keeps the focus when the table is redrawn.
 */
export function dataTable(label, columns, rows, empty = "None.") {
  if (!rows.length) return make("p.quiet", {}, empty);
  const side = ({ isRight }) => (isRight ? "right" : null);
  const cell = (row) => (column, index) => make(index ? "td" : "th", { scope: index ? null : "row", class: side(column) }, column.cell(row));
  return make("div.panel.data", { tabindex: 0, role: "group", "aria-label": label, "data-key": `table ${label}` }, make("table", {},
    make("thead", {}, make("tr", {}, columns.map((column) => make("th", { scope: "col", class: side(column) }, column.name || make("span.unseen", {}, "actions"))))),
    make("tbody", {}, rows.map((row) => make("tr", {}, columns.map(cell(row)))))));
}
