// The history of a bucket: its window, snapshots and schedule.

import { except, get, post } from "./api.js";
import { bucketHeading } from "./buckets.js";
import { h, icon } from "./dom.js";
import { NONE, bytes, count, date, instant, sentence } from "./format.js";
import { ask, choice, confirm, field } from "./forms.js";
import { browsePast, timeField } from "./past.js";
import { chooseRestore, confirmRestore, isRunning, restoreCard } from "./restore.js";
import { actions, badge, button, card, figure, link, notice, region, rowButton, table } from "./ui.js";

const DAY = 86400;
const UNITS = [
  [DAY, "day"],
  [3600, "hour"],
  [60, "minute"],
  [1, "second"],
];

export function historyPage({ bucket }) {
  const browse = button("Browse the past", () => browsePast({ bucket }));
  const restore = button("Restore…", () => chooseRestore({ bucket }));
  return [bucketHeading(bucket, "History", browse, restore), region(() => load(bucket), render, { live: true })];
}

async function load(bucket) {
  const history = await get("/buckets/history", { bucket }).catch((error) => loadRestoreOnly(bucket, error));
  // Only this call reports that restores are paused.
  if (history.snapshots && isRunning(history.restore)) history.restore = await get("/buckets/restore", { bucket });
  return history;
}

/** What a key with `history:Restore` can see without `history:Read`. */
async function loadRestoreOnly(bucket, error) {
  if (error.status !== 403) throw error;
  const latest = get("/buckets/restore", { bucket }).catch(except(404));
  return { bucket, restore: await latest.catch((other) => Promise.reject(other.status === 403 ? error : other)) };
}

function render(history) {
  const restore = history.restore && restoreCard(history);
  if (!history.snapshots)
    return [notice("This key can restore the bucket. Showing its history needs `history:Read`.", "info"), restore];
  const retention = card("Retention", null, windowRow(history), scheduleRow(history));
  return [figures(history), restore, retention, snapshotCard(history)];
}

function figures({ keep_seconds, earliest_ms, versions, bytes: size, snapshots }) {
  const start = earliest_ms === null ? "Starting" : `Readable from ${date(earliest_ms)}`;
  return h(
    ".figures",
    figure("Window", keep_seconds ? period(keep_seconds) : "Off", keep_seconds > 0 && start),
    figure("Snapshots", snapshots.length, snapshots.length > 0 && `Latest ${date(snapshots.at(-1).created_ms)}`),
    figure("Space held", bytes(size), `${count(versions, "version")}, counted in usage and quotas`),
  );
}

function settingRow(title, help, value, edit, remove) {
  const subject = title.toLowerCase();
  return h(
    ".setting",
    h("", h("h3", title), h("p.muted", help)),
    actions(
      value ? badge(value, "accent") : badge("Off"),
      value && button("Remove", remove, { subject }),
      button("Edit", edit, { subject }),
    ),
  );
}

function windowRow({ bucket, keep_seconds: current }) {
  const help = "Keeps overwritten and deleted objects, so that the bucket can be read at any time in the window.";
  const save = (keep_seconds, accept) => post("/buckets/history", { bucket, keep_seconds, accept });
  const submit = async (values) => {
    const seconds = secondsOf(values);
    if (seconds >= current) return save(seconds, false);
    const loss = `History older than ${period(seconds)} is erased permanently. Snapshots are kept.`;
    return () => confirm("Shorten", "the window", loss, () => save(seconds, true));
  };
  const content = () => [h("p.muted", help), periodFields("Keep for", current || 7 * DAY)];
  const loss = "The history is erased permanently. Snapshots are kept.";
  return settingRow(
    "Window",
    help,
    current > 0 && period(current),
    () => ask({ title: "Window", content: content(), submit }),
    () => confirm("Remove", "the window", loss, () => save(0, true)),
  );
}

function scheduleRow({ bucket, schedule: current, snapshots }) {
  const help = "Takes snapshots at an interval, and removes the oldest of them.";
  const save = (schedule, accept) => post("/buckets/snapshots/schedule", { bucket, schedule, accept });
  const submit = async (values) => {
    const schedule = { every_seconds: secondsOf(values), keep: Number(values.keep) };
    const surplus = snapshots.filter(({ origin }) => origin === "schedule").length - schedule.keep;
    if (surplus <= 0) return save(schedule, false);
    const loss = "The new schedule keeps fewer snapshots, so the oldest are removed permanently.";
    return () => confirm("Remove", count(surplus, "snapshot"), loss, () => save(schedule, true));
  };
  const content = () => [
    h("p.muted", help),
    periodFields("Every", current?.every_seconds ?? DAY),
    field("Snapshots to keep", "keep", { type: "number", min: 1, required: true, value: current?.keep ?? 7 }),
  ];
  return settingRow(
    "Schedule",
    help,
    current && `Every ${period(current.every_seconds)}, keep ${current.keep}`,
    () => ask({ title: "Schedule", content: content(), submit }),
    () => confirm("Remove", "the schedule", "The snapshots that it has taken are kept.", () => save(null, false)),
  );
}

function snapshotCard({ bucket, earliest_ms, snapshots }) {
  const row = ({ name, created_ms, pinned_ms, origin, expires_ms }) => {
    const href = link("buckets/objects", { bucket, at: name });
    const remove = () =>
      confirm("Remove", `the snapshot ${name}`, "Objects that only this snapshot keeps are erased permanently.", () =>
        post("/buckets/snapshots/remove", { bucket, name }),
      );
    return [
      h("a.name", { href }, icon("job"), name),
      pinned_ms ? [instant(pinned_ms), h("small.detail", `Taken ${date(created_ms)}`)] : date(created_ms),
      pinned_ms ? badge("Past time", "info") : badge(sentence(origin)),
      expires_ms ? date(expires_ms) : NONE,
      actions(
        rowButton("Restore", name, () => confirmRestore({ bucket, at: name })),
        rowButton("Remove", name, remove),
      ),
    ];
  };
  return card(
    "Snapshots",
    button("Create snapshot", () => createSnapshot(bucket, earliest_ms !== null), { symbol: "plus" }),
    snapshots.length
      ? table(["Name", "State of", "Origin", "Expires", ""], snapshots.toReversed().map(row))
      : h("p.setting.muted", "The bucket has no snapshots."),
  );
}

/** In a bucket with a window, a snapshot can keep a past time. `at` suggests one. */
export function createSnapshot(bucket, hasWindow, at) {
  const hint = "Up to 48 lowercase letters, digits, hyphens and dots. Start with a letter.";
  const time = timeField({ hint: "A time in the window, in your time zone. Leave it empty for the present." });
  if (at) time.set(Date.parse(at));
  const content = [
    h("p", "A snapshot keeps one state until you remove it. Writes to the bucket pause briefly."),
    field("Name", "name", { required: true, hint }),
    hasWindow && time.element,
  ];
  const submit = ({ name }) => post("/buckets/snapshots", { bucket, name, at: time.read() });
  ask({ title: "Create a snapshot", content, verb: "Create", submit, done: "Snapshot created" });
}

const unitOf = (seconds) => UNITS.find(([length]) => seconds % length === 0);
const secondsOf = ({ amount, unit }) => Number(amount) * Number(unit);

export function period(seconds) {
  const [length, name] = unitOf(seconds);
  return count(seconds / length, name);
}

function periodFields(label, seconds) {
  const [current] = unitOf(seconds);
  const units = UNITS.map(([length, name]) => [length, `${sentence(name)}s`]);
  return h(
    ".row",
    field(label, "amount", { type: "number", min: 1, required: true, value: seconds / current }),
    choice("Unit", "unit", units, current),
  );
}
