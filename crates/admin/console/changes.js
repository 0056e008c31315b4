// The Changes tab: a chart and a list of a bucket's changes, from which to pick the moment to restore.

import { KINDS, activityChart, rangeName } from "./activity.js";
import { nodeTime } from "./api.js";
import { bucketHeading } from "./buckets.js";
import { h } from "./dom.js";
import { count, instant } from "./format.js";
import { createSnapshot } from "./history.js";
import { author, changeBadge, scanRegion } from "./log.js";
import { snapshotTime, timeField } from "./past.js";
import { confirmRestore } from "./restore.js";
import { actions, button, card, link, nameButton, notice, rowButton, table } from "./ui.js";
import { showVersions } from "./versions.js";

const BARS_MAX = 60;
const BAR_PIXELS_MIN = 20;
const ROWS_SHOWN = 100;
const BUSY_KEYS_SHOWN = 5;
// One key with very many changes must not hide the keys after it.
const CHANGES_PER_KEY = 1000;
const HELP =
  "Select a bar to pick the moment before its first change. " +
  "Keys: ← and → select, Enter zooms in, and − zooms out.";

export function changesPage({ bucket, prefix, key }) {
  const keys = key ? { key } : { prefix: prefix || null };
  const view = {
    bucket,
    keys,
    filter: { ...keys, per_key: key ? null : CHANGES_PER_KEY },
    // The ranges that were zoomed into, and the selected interval of the last one.
    zooms: [],
    selected: null,
    time: timeField({ required: true }),
  };
  view.zoomIn = button("Zoom in", () => zoomIn(view), { disabled: true });
  view.zoomOut = button("Zoom out", () => zoomOut(view), { disabled: true });
  view.chart = chartRegion(view);
  view.list = listRegion(view);
  return [
    bucketHeading(bucket, "Changes"),
    card("Activity", [keyFilter(view), h(".row", view.zoomIn, view.zoomOut)], view.chart, momentControls(view)),
    h("section.card.log", { "aria-label": "List of changes" }, view.list),
  ];
}

function keyFilter({ bucket, keys: { prefix, key } }) {
  if (key) return [h("bdi.name", key), h("a.button.plain", { href: link("buckets/changes", { bucket }) }, "All keys")];
  const onchange = ({ target }) => {
    location.hash = link("buckets/changes", { bucket, prefix: target.value || null });
  };
  const text = { placeholder: "Key starts with…", "aria-label": "Filter by prefix" };
  return h("input", { type: "search", value: prefix, onchange, ...text });
}

function momentControls({ bucket, keys, time }) {
  const control = (label, action, style) =>
    button(label, () => time.input.reportValidity() && action(time.read()), { style });
  const browse = (at) => {
    const text = keys.key ?? keys.prefix ?? "";
    const prefix = text.slice(0, text.lastIndexOf("/") + 1);
    location.hash = link("buckets/objects", { bucket, at, prefix, start: text.slice(prefix.length) || null });
  };
  const controls = actions(
    control("Browse", browse),
    control("Keep as snapshot", (at) => createSnapshot(bucket, true, at)),
    control("Preview restore", (at) => confirmRestore({ bucket, at, ...keys }), "primary"),
  );
  return h(".setting.moment", time.element, controls);
}

async function visibleRange({ zooms }, { earliest_ms, snapshots }) {
  if (zooms.length) return rangeOf(zooms.at(-1));
  // The moment before every change in the range is then readable.
  const since_ms = 1 + (earliest_ms ?? Math.min(...snapshots.map(snapshotTime)));
  return { since_ms, until_ms: Math.max(since_ms, await nodeTime()) };
}

const rangeOf = ({ since_ms, until_ms }) => ({ since_ms, until_ms });

function select(view, interval) {
  view.selected = interval;
  if (interval) view.time.set(interval.first_ms - 1);
  view.zoomIn.disabled = !interval || interval.since_ms === interval.until_ms;
  view.list.restart();
}

const zoomIn = (view) => !view.zoomIn.disabled && zoomTo(view, [...view.zooms, view.selected]);
const zoomOut = (view) => !view.zoomOut.disabled && zoomTo(view, view.zooms.slice(0, -1));

async function zoomTo(view, zooms) {
  view.zooms = zooms;
  view.zoomOut.disabled = !zooms.length;
  select(view, null);
  await view.chart.restart();
  view.chart.querySelector(".bars")?.focus();
}

function chartRegion(view) {
  const begin = async (history) => {
    const range = await visibleRange(view, history);
    const bars = Math.min(BARS_MAX, Math.ceil(innerWidth / BAR_PIXELS_MIN));
    const interval_ms = Math.ceil((range.until_ms - range.since_ms + 1) / bars);
    return { parameters: { ...view.filter, ...range, interval_ms }, intervals: new Map(), busyKeys: [] };
  };
  const render = (scan, more) => {
    const intervals = [...scan.intervals.values()].sort((a, b) => a.since_ms - b.since_ms);
    const chart = activityChart(scan.parameters, intervals, {
      selected: view.selected?.since_ms,
      select: (interval) => select(view, interval),
      zoomIn: () => zoomIn(view),
      zoomOut: () => zoomOut(view),
    });
    return [chart, h("p.chart-help", h("small", HELP)), chartWarnings(view, scan, more)];
  };
  const add = (scan, page) => {
    const picked = view.selected?.first_ms;
    addCounts(scan, page);
    // A later page can reveal an earlier change in the selected interval.
    if (view.selected?.first_ms !== picked) select(view, view.selected);
  };
  return scanRegion(view.bucket, "/buckets/history/activity", { begin, add, render });
}

function addCounts(scan, page) {
  const { intervals, parameters } = scan;
  for (const { start_ms, ...found } of page.intervals) {
    const known = intervals.get(start_ms);
    if (known) {
      for (const { field } of KINDS) known[field] += found[field];
      known.first_ms = Math.min(known.first_ms, found.first_ms);
    } else {
      const until_ms = Math.min(start_ms + parameters.interval_ms - 1, parameters.until_ms);
      intervals.set(start_ms, { ...found, since_ms: start_ms, until_ms });
    }
  }
  scan.busyKeys = scan.busyKeys.concat(page.truncated_keys).slice(0, BUSY_KEYS_SHOWN);
}

function chartWarnings(view, { history, cursor, busyKeys }, more) {
  const countAll = button("Count all", () => {
    view.filter.per_key = null;
    return zoomTo(view, view.zooms);
  });
  const risk = "The damage may have begun earlier than the chart shows.";
  const keyLink = (key) => h("li", h("a", { href: link("buckets/changes", { bucket: view.bucket, key }) }, key));
  return [
    history.earliest_ms === null &&
      notice("Without a window, changes are missing here, and only snapshots can be restored.", "warn"),
    cursor !== null && notice(`Only the first keys were counted. ${risk}`, "warn", more("Count more")),
    busyKeys.length > 0 && [
      notice(`Older changes of very busy keys, such as those below, were skipped. ${risk}`, "warn", countAll),
      h("ul.chart-help", busyKeys.map(keyLink)),
    ],
  ];
}

/** Lists the latest changes of the whole history, or the first changes of a part of it. */
function listRegion(view) {
  const begin = async (history) => {
    const isOldestFirst = Boolean(view.selected) || view.zooms.length > 0;
    const range = view.selected ? rangeOf(view.selected) : await visibleRange(view, history);
    return { parameters: { ...view.filter, ...range }, isOldestFirst, changes: [], total: 0 };
  };
  const add = (scan, page) => {
    const found = page.changes.concat(page.settings);
    const order = (a, b) => (scan.isOldestFirst ? a.time_ms - b.time_ms : b.time_ms - a.time_ms);
    scan.changes = scan.changes.concat(found).sort(order).slice(0, ROWS_SHOWN);
    scan.total += found.length;
  };
  const render = (scan, more) => changeList(view, scan, more);
  return scanRegion(view.bucket, "/buckets/history/log", { begin, add, render });
}

function changeList(view, { parameters, isOldestFirst, changes, total, cursor }, more) {
  const rows = changes.map((change) => changeRow(view, change));
  const part = `The ${isOldestFirst ? "first" : "latest"} ${ROWS_SHOWN} are shown. Zoom in or filter to see others.`;
  return [
    h("header", h("h2", count(total, "change")), h("small", rangeName(parameters))),
    cursor !== null && notice("Only the first keys were searched.", "warn", more("Search more")),
    rows.length > 0 && table(["Key or setting", "Change", "Time", "By", ""], rows),
    total > ROWS_SHOWN && h("p.setting.muted", part),
  ];
}

function changeRow({ bucket, time }, change) {
  const { key, setting, time_ms } = change;
  const pick = () => {
    time.set(time_ms - 1);
    time.input.focus();
  };
  return [
    setting ? h("span.name", setting) : nameButton("file", h("bdi", key), () => showVersions({ bucket, key })),
    changeBadge(change),
    h("time", instant(time_ms)),
    author(change),
    actions(rowButton("Pick the moment before", instant(time_ms), pick)),
  ];
}
