// The button that collapses a screen's chart, so that the table below it has more room. The browser keeps the choice.

import { make } from "./dom.js";

const isCollapsed = () => localStorage.getItem("chart") === "collapsed";

/** Render the button. The style sheet collapses the chart while its `aria-expanded` is false. */
export function renderChartToggle() {
  const button = make("button.chart-toggle", { type: "button", "aria-controls": "axis", "data-key": "c", title: "collapse or expand the chart (c)", onclick: toggle }, "Chart");
  const showState = () => button.setAttribute("aria-expanded", String(!isCollapsed()));

  function toggle() {
    localStorage.setItem("chart", button.getAttribute("aria-expanded") === "true" ? "collapsed" : "expanded");
    showState();
  }

  showState();
  return button;
}
