// Selects the groups that a chart shows, and keeps their order and colours stable while the data changes.

import { make, toggleGroup } from "./dom.js";
import { updateView, view } from "./url_state.js";
import { canShowChange, seriesColor } from "./plot.js";

export const MAX_SERIES = 8;

const collator = new Intl.Collator("en", { numeric: true });
export const byName = (a, b) => (a === null) - (b === null) || collator.compare(a, b);

export class SeriesPalette {
  #grouping = null; #selection = null; #colors = new Map();

  /**
   * Return [{name, color}] for at most MAX_SERIES groups, sorted by name. `sizes` maps each group to its size.
   *
   * A group keeps its colour while `grouping` is unchanged, also if it is absent for a while, unless another group needs
   * that colour. While `selection` is unchanged too, a larger group does not displace it.
   */
  assign(grouping, selection, sizes) {
    if (grouping !== this.#grouping) this.#colors.clear();
    const isKept = (name) => selection === this.#selection && this.#colors.has(name);
    const names = [...sizes.keys()].sort((a, b) => isKept(b) - isKept(a) || sizes.get(b) - sizes.get(a) || byName(a, b)).slice(0, MAX_SERIES).sort(byName);
    for (const name of names.filter((one) => !this.#colors.has(one))) {
      let index = this.#colors.size;
      if (index === MAX_SERIES) {
        const absent = [...this.#colors.keys()].find((one) => !names.includes(one));
        index = this.#colors.get(absent);
        this.#colors.delete(absent);
      }
      this.#colors.set(name, index);
    }
    this.#grouping = grouping;
    this.#selection = selection;
    return names.map((name) => ({ name, color: seriesColor(this.#colors.get(name)) }));
  }
}

/** Name a group. Text that equals the label of null or of empty text is quoted, so that each keeps a line of its own. */
export function seriesLabel(name) {
  if (name === "") return "empty";
  return name === "null" || name === "empty" ? `"${name}"` : String(name);
}

/** Return whether the user has chosen to compare these lines by their relative change. */
export const isChangeShown = (series) => view.scale === "change" && canShowChange(series);

/** Render the switch between values and relative change, which makes lines of different magnitudes comparable. */
export function renderScaleSwitch(series) {
  if (!canShowChange(series)) return null;
  const isChange = isChangeShown(series);
  return [toggleGroup("vertical axis", [["", "values"], ["change", "% change"]], isChange ? "change" : "", (scale) => updateView({ scale })), isChange && make("span.quiet", {}, "since each line's first point")];
}
