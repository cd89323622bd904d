// The parts that both sides of the Sources screen use: table cells, gaps, and the panel of the selected row.

import { updateView, viewUrl } from "./url_state.js";
import { make, render } from "./dom.js";
import { dataTable } from "./forms.js";
import { formatDuration, formatNumber } from "./format.js";
import { SECOND, formatTimestamp } from "./time.js";

const GAPS_SHOWN_MAX = 50;
const GAP_CAUSES = { deleted: "deleted on the edge", skipped: "skipped by an operator", unsent_bytes: "over the limit on unsent bytes", lost: "lost in a restore of the cloud" };

/** Create a column whose cells repeat its name on a phone, where a table has no header. */
export const column = (name, read, isRight = false) => ({ name, isRight, cell: (row) => make("span", { "data-label": name }, read(row)) });
export const countColumn = (name, key) => column(name, (row) => formatNumber(row[key]), true);

/** Show how long ago a timestamp was, with the timestamp itself as a tooltip. */
export function renderAge(ms, now, missing = "never") {
  if (ms === null) return make("span.quiet", {}, missing);
  return make("span.whole", { title: formatTimestamp(ms) }, now - ms < SECOND ? "now" : `${formatDuration(now - ms)} ago`);
}

export const renderTag = (text, kind) => make(kind ? `span.tag.${kind}` : "span.tag", {}, text);

/** Create a link that changes the view. `key` lets it keep the focus when it is redrawn. */
export const renderLink = (text, changes, key) => make("a.name", { href: viewUrl(changes), "data-key": `${key} ${text}` }, text);

/** List the gaps that the channels remember, which are their most recent ones. */
export function renderGaps({ channels, gap_offset_count: total }) {
  if (!total) return null;
  const gaps = channels.flatMap(({ partition, gaps: some }) => some.map((gap) => ({ partition, ...gap }))).slice(0, GAPS_SHOWN_MAX);
  const omitted = total - gaps.reduce((sum, gap) => sum + (gap.end - gap.start), 0);
  return [make("p", {}, "These offsets of the edge were never delivered:"),
    dataTable("gaps", [column("edge partition", (gap) => gap.partition), countColumn("first offset", "start"), column("last offset", (gap) => formatNumber(gap.end - 1), true),
      column("cause", (gap) => (Object.hasOwn(GAP_CAUSES, gap.cause) ? GAP_CAUSES[gap.cause] : gap.cause))], gaps),
    omitted > 0 && make("p.quiet", {}, `Another ${formatNumber(omitted)} offsets are in gaps that are not listed.`)];
}

/** A container that is redrawn only when its content changes, so that a user can select a command in it. */
export class StableBlock {
  node = make("div.block");
  #drawn = "";

  show(...children) {
    const fresh = make("div", {}, children);
    if (fresh.innerHTML === this.#drawn) return;
    this.#drawn = fresh.innerHTML;
    render(this.node, [...fresh.childNodes]);
  }
}

/** The details of the row that the URL parameter `parameter` selects. It takes the focus when it opens. */
export class DetailPanel {
  #heading = new StableBlock(); #tables = new StableBlock(); #advice = new StableBlock();
  #parameter;
  #title = null;
  node = make("section.block.panel.channels", { tabindex: -1, hidden: true }, this.#heading.node, this.#tables.node, this.#advice.node);

  constructor(parameter) {
    this.#parameter = parameter;
  }

  show(title, tables, advice) {
    const close = make("button.right", { type: "button", "data-key": "close the details", onclick: () => updateView({ [this.#parameter]: "" }) }, "Close");
    this.#heading.show(make("div.line", {}, make("h3", {}, title), close));
    this.#tables.show(tables);
    this.#advice.show(advice);
    this.node.hidden = false;
    this.node.setAttribute("aria-label", title);
    if (title !== this.#title) this.node.focus();
    this.#title = title;
  }

  hide() {
    if (this.node.contains(document.activeElement)) document.getElementById("main").focus({ preventScroll: true });
    this.node.hidden = true;
    this.#title = null;
  }
}
