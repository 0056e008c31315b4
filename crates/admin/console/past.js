// Names and selects a past state of a bucket: a snapshot, or a time to the millisecond.

import { except, get, nodeTime } from "./api.js";
import { h } from "./dom.js";
import { date, instant } from "./format.js";
import { ask, choice, field, show } from "./forms.js";
import { empty, link } from "./ui.js";

/** The name of a snapshot starts with a letter, and a time with a digit. */
const timeOf = (at) => /^\d/.test(at) && Date.parse(at);

export const pastName = (at) => (timeOf(at) ? instant(at) : `snapshot ${at}`);

/** The time of the state that a snapshot keeps. */
export const snapshotTime = ({ pinned_ms, created_ms }) => pinned_ms ?? created_ms;

export const hasHistory = ({ earliest_ms, snapshots }) => earliest_ms !== null || snapshots.length > 0;

export function noHistory() {
  const advice = "Set a window or create a snapshot on the History tab. Earlier changes were not recorded.";
  return empty("job", "This bucket has no history", advice);
}

/** A field for a local time. `set` takes milliseconds, and `read` returns RFC 3339, or null if the field is empty. */
export function timeField(attributes) {
  const element = field("Time", "time", { type: "datetime-local", step: 0.001, ...attributes });
  const input = element.querySelector("input");
  // A local time is ambiguous when the clocks go back, so an unedited value is not parsed.
  let exact = {};
  const set = (ms) => {
    input.value = instant(ms).replace(" ", "T");
    exact = { ms, text: input.value };
  };
  const read = () => new Date(input.value === exact.text ? exact.ms : input.value).toJSON();
  return { element, input, set, read };
}

/** Asks for a snapshot or a time, and passes it to `submit`. */
export async function choosePast({ bucket, prefix, at }, { title, verb, submit }) {
  const [history, now] = await Promise.all([get("/buckets/history", { bucket }).catch(except(403)), nodeTime()]);
  if (history && !hasHistory(history)) return show(title, noHistory());
  // A key may be allowed to restore, but not to list the snapshots.
  const state = history
    ? stateChoice(history, at)
    : field("Snapshot", "snapshot", { hint: "Listing them needs history:Read. Leave it empty to enter a time." });
  const chart = h("a", { href: link("buckets/changes", { bucket, prefix }) }, "Pick it from the chart of changes");
  const hint = ["In your time zone. ", history && [`The history starts at ${instant(history.earliest_ms)}. `, chart]];
  const time = timeField({ required: true, hint });
  time.set(timeOf(at) || now);
  const oninput = () => {
    time.element.hidden = time.input.disabled = Boolean(state.querySelector("select, input").value);
  };
  state.addEventListener("input", oninput);
  oninput();
  ask({ title, content: [state, time.element], verb, submit: async ({ snapshot }) => submit(snapshot || time.read()) });
}

/** Asks for a past state, and opens `place` in the object browser as it was then. */
export function browsePast(place) {
  const submit = (at) => {
    location.hash = link("buckets/objects", { ...place, at, deleted: null });
  };
  return choosePast(place, { title: "Browse the past", verb: "Browse", submit });
}

function stateChoice({ earliest_ms, snapshots }, at) {
  const states = snapshots.toReversed().map((one) => [one.name, `${one.name} (${date(snapshotTime(one))})`]);
  if (earliest_ms !== null) states.unshift(["", "A point in time"]);
  return choice("State", "snapshot", states, at);
}
