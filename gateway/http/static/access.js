// The Access screen, whose sections manage users, ACLs and quotas.

import { updateView, view } from "./url_state.js";
import { callApi } from "./api.js";
import { openAcls } from "./acls.js";
import { openQuotas } from "./quotas.js";
import { openUsers } from "./users.js";

export const name = "Access";
export const isStandalone = true;

/** Each `open` returns {node, refresh(session)}, where `session` is the response of GET /login. */
const SECTIONS = [
  { key: "users", title: "Users", note: "passwords", open: openUsers },
  { key: "acls", title: "ACLs", note: "permissions", open: openAcls },
  { key: "quotas", title: "Quotas", note: "rate limits", open: openQuotas },
];

const selectSection = () => SECTIONS.find((one) => one.key === view.section) ?? SECTIONS[0];

export function open({ own }) {
  let shown = null, content = null;
  return {
    list: () => ({
      title: name, items: SECTIONS.map((one) => ({ name: one.title, note: one.note, isChosen: one === selectSection(), pick: () => updateView({ section: one.key, principal: "" }) })),
    }),
    get heading() { return selectSection().title; },

    async refresh() {
      if (shown !== selectSection()) {
        shown = selectSection();
        content = shown.open();
        own.replaceChildren(content.node);
      }
      await content.refresh(await callApi("/login", { isRecorded: false }));
    },
    close() {},
  };
}
