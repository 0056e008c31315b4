// A bar chart of changes per interval. It is a list box whose options are the intervals that have changes.

import { h } from "./dom.js";
import { count, instant } from "./format.js";

export const KINDS = [
  { field: "writes", noun: "write", tone: "accent" },
  { field: "deletes", noun: "deletion", tone: "bad" },
  { field: "edits", noun: "attribute change", tone: "info" },
  { field: "settings", noun: "setting change", tone: "warn" },
];

export const rangeName = ({ since_ms, until_ms }) => `${instant(since_ms)} to ${instant(until_ms)}`;

/** Each interval has the counts and its own range. `selected` is the start of the selected one. */
export function activityChart(range, intervals, { selected, select, zoomIn, zoomOut }) {
  const top = Math.max(1, ...intervals.map(totalOf));
  let current = intervals.findIndex(({ since_ms }) => since_ms === selected);
  const mark = () => {
    for (const [index, bar] of bars.entries()) bar.ariaSelected = String(index === current);
    if (bars[current]) plot.setAttribute("aria-activedescendant", bars[current].id);
  };
  const choose = (index) => {
    if (!bars[index]) return;
    current = index;
    mark();
    select(intervals[index]);
  };
  const keys = {
    ArrowLeft: () => choose((current < 0 ? bars.length : current) - 1),
    ArrowRight: () => choose(current + 1),
    Home: () => choose(0),
    End: () => choose(bars.length - 1),
    Enter: zoomIn,
    "+": zoomIn,
    "-": zoomOut,
  };
  const bars = intervals.map((interval, index) => barOf(range, interval, top, () => choose(index)));
  const plot = listBox(range, bars, keys);
  plot.addEventListener("dblclick", ({ target }) => target !== plot && zoomIn());
  mark();
  const y = h(".y", h("small", top.toLocaleString()), h("small", 0));
  const x = h(".x", h("small", instant(range.since_ms)), h("small", instant(range.until_ms)));
  return h(".chart.activity", legend(intervals), y, plot, x);
}

function listBox({ since_ms, until_ms, interval_ms }, bars, keys) {
  const onkeydown = (event) => {
    if (!keys[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    keys[event.key]();
  };
  const attributes = { role: "listbox", tabindex: 0, "aria-label": "Intervals", "aria-orientation": "horizontal" };
  const element = h(".bars", { ...attributes, onkeydown }, bars);
  element.style.setProperty("--columns", Math.ceil((until_ms - since_ms + 1) / interval_ms));
  return element;
}

function barOf(range, interval, top, onclick) {
  const kinds = KINDS.filter(({ field }) => interval[field] > 0);
  const segment = ({ field, tone }) => {
    const element = h(`i.${tone}`);
    element.style.height = `${(100 * interval[field]) / top}%`;
    return element;
  };
  const title = `${rangeName(interval)}: ${kinds.map(({ field, noun }) => count(interval[field], noun)).join(", ")}`;
  const attributes = { id: `interval-${interval.since_ms}`, role: "option", title, "aria-label": title, onclick };
  const bar = h("", attributes, kinds.map(segment));
  bar.style.gridColumn = 1 + (interval.since_ms - range.since_ms) / range.interval_ms;
  return bar;
}

function legend(intervals) {
  const sum = (field) => intervals.reduce((total, interval) => total + interval[field], 0);
  const entries = KINDS.map(({ field, noun, tone }) => h("span", h(`i.dot.${tone}`), count(sum(field), noun)));
  return h(".legend", entries);
}

function totalOf(interval) {
  return KINDS.reduce((total, { field }) => total + interval[field], 0);
}
