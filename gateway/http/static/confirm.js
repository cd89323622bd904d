// Modal dialogs: a form, and the confirmation that every destructive action asks for.

import { announce, make } from "./dom.js";
import { actionForm, field, textInput } from "./forms.js";

/**
 * Show a form in a dialog. Its button, labelled `action`, calls `run()`. An error is shown in the dialog, which then
 * stays open. Resolve to true once `run` has succeeded, or to false if the user cancels. If `run` returns a message, it
 * is announced. The caller refreshes the screen, usually with `updateView({})`.
 */
export function showFormDialog({ title, action, run, isDestructive = false }, ...children) {
  const opener = document.activeElement, dialog = make("dialog.ask", { "aria-labelledby": "dialog-title" });
  let request = null;
  const submit = async () => {
    const message = await (request = run());
    if (typeof message === "string") announce(message);
    dialog.close();
  };
  const cancel = make("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), close = () => dialog.close();
  dialog.append(make("h2", { id: "dialog-title" }, title), actionForm({ action, run: submit, buttons: cancel, isDestructive }, children));
  document.body.append(dialog);
  dialog.showModal();
  // Enter must not confirm a destructive action that the user has not read.
  (dialog.querySelector("input, select, textarea") ?? cancel).focus();
  addEventListener("popstate", close);
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      removeEventListener("popstate", close);
      dialog.remove();
      // A refresh may have replaced the button that opened the dialog. This event is delayed, so the focus may have moved on.
      if (document.activeElement === document.body && opener.dataset.key) document.querySelector(`[data-key="${CSS.escape(opener.dataset.key)}"]`)?.focus();
      // Closing the dialog does not stop a request that was already sent.
      resolve(request === null ? false : Promise.resolve(request).then(() => true, () => false));
    });
  });
}

/**
 * Ask before a destructive action, as `showFormDialog` does. `text` is a paragraph, or a list of them, that says what
 * will be lost. With `typedName`, the user must type that name.
 */
export function confirmAction({ title, text, action, run, typedName }) {
  const typed = typedName === undefined ? null : textInput({ required: true });
  const checkAndRun = () => {
    if (typed && typed.value !== typedName) throw new Error(`The name does not match. Type ${typedName} to confirm.`);
    return run();
  };
  return showFormDialog({ title, action, run: checkAndRun, isDestructive: true },
    [text].flat().filter(Boolean).map((one) => make("p", {}, one)), typed && field(`Type ${typedName} to confirm`, typed));
}
