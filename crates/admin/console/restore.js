// Restores a past state of a bucket: the confirmation, the progress and the undo.

import { post } from "./api.js";
import { h } from "./dom.js";
import { NONE, bytes, count, date, sentence } from "./format.js";
import { ask, confirm, show } from "./forms.js";
import { badge, button, card, empty, facts, link, meter, notice, table } from "./ui.js";

// The preview stops at either limit, so its cost does not depend on the size of the bucket.
const PLAN_KEYS = 1000;
const PLAN_PAGES = 10;
const KEYS_SHOWN = 100;
const CHANGES = {
  recreate: { tone: "good", label: "To recreate" },
  overwrite: { tone: "warn", label: "To overwrite" },
  delete: { tone: "bad", label: "To delete" },
};
const TONES = { finished: "good", cancelling: "warn", cancelled: "warn", failed: "bad" };

export const isRunning = (restore) => ["counting", "running", "cancelling"].includes(restore?.state);

/** Describes a past state. The name of a snapshot starts with a letter, and a time with a digit. */
export const pastName = (at) => (/^\d/.test(at) && Date.parse(at) ? date(at, true) : `snapshot ${at}`);

/** Shows what a restore in place would change, then starts it. Without `key` and `prefix` it covers the bucket. */
export async function confirmRestore({ bucket, at, prefix, key }, verb = "Restore") {
  const restore = { bucket, at, prefix: prefix || null, key };
  const { differences, isComplete } = await plan(restore);
  const title = verb === "Undo" ? "Undo the restore" : `Restore ${scope(restore)}`;
  if (isComplete && !differences.length)
    return show(title, empty("check", "Nothing to restore", `There is no difference from ${pastName(at)}.`));
  const groups = Object.groupBy(differences, changeOf);
  const copied = differences.reduce((sum, difference) => sum + (difference.new?.size ?? 0), 0);
  const total = (text) => (isComplete ? text : `at least ${text}`);
  const content = [
    h("p", `This returns ${scope(restore)} to ${pastName(at)}. A snapshot is taken first, so you can undo it.`),
    !isComplete && notice("Only the first keys were compared. The restore may change or delete more.", "warn"),
    facts([
      ...Object.entries(CHANGES).map(([change, { label }]) => [
        label,
        groups[change] && total(count(groups[change].length, "object")),
      ]),
      ["Data to copy", total(bytes(copied))],
    ]),
    h(".card.changes", table(["Key", "Change", "Now", "After"], differences.slice(0, KEYS_SHOWN).map(changeRow))),
    differences.length > KEYS_SHOWN && h("small", `The first ${KEYS_SHOWN} keys are shown.`),
  ];
  const submit = async () => {
    await post("/buckets/restore", restore);
    location.hash = link("buckets/history", { bucket });
  };
  ask({ title: `${title}?`, content, verb, danger: true, submit, done: "Restore started" });
}

/** The latest restore of a bucket. */
export function restoreCard({ bucket, restore, snapshots }) {
  const { state, at, prefix, key, to, undo, written, deleted, conflicts, failed, problems, error } = restore;
  const cancel = () =>
    confirm("Stop", "the restore", "The keys that it has already changed stay changed.", () =>
      post("/buckets/restore/cancel", { bucket }),
    );
  const control = isRunning(restore)
    ? state !== "cancelling" && button("Cancel restore", cancel)
    : snapshots.some(({ name }) => name === undo) &&
      button("Undo", () => confirmRestore({ bucket, at: undo, prefix, key }, "Undo"));
  const missed = conflicts + failed;
  const status =
    state === "finished" && missed ? badge("Finished with problems", "warn") : badge(sentence(state), TONES[state]);
  const summary = facts([
    ["Restores", h("bdi", `${sentence(scope(restore))} to ${pastName(at)}`)],
    ["Destination", to && h("bdi", `s3://${to}`)],
    ["Started", `${date(restore.started_ms)} by ${restore.principal}`],
    ["Progress", progress(restore)],
    ["Written", `${count(written, "object")} (${bytes(restore.written_bytes)})`],
    ["Deleted", count(deleted, "object")],
    ["Skipped", conflicts > 0 && count(conflicts, "key")],
    ["Failed", failed > 0 && count(failed, "key")],
  ]);
  const problemRow = (problem) => [h("bdi.name", problem.key), h("p", sentence(problem.reason))];
  return card(
    "Latest restore",
    [status, control],
    h(".setting.stack", error && notice(sentence(error), state === "failed" ? "bad" : "warn"), summary),
    problems.length > 0 && table(["Not restored", "Reason"], problems.map(problemRow)),
    missed > problems.length && h("p.setting.muted", `The first ${problems.length} keys are shown.`),
  );
}

async function plan(restore) {
  const differences = [];
  let cursor = null;
  for (let pages = 0; pages < PLAN_PAGES && differences.length < PLAN_KEYS; pages++) {
    const page = await post("/buckets/restore/plan", { restore, cursor });
    differences.push(...page.differences);
    cursor = page.cursor;
    if (cursor === null) break;
  }
  return { differences, isComplete: cursor === null };
}

function scope({ prefix, key }) {
  if (key) return `the object ${key}`;
  if (!prefix) return "the whole bucket";
  return prefix.endsWith("/") ? `the folder ${prefix}` : `the keys that start with ${prefix}`;
}

function changeOf(difference) {
  if (!difference.new) return "delete";
  return difference.old ? "overwrite" : "recreate";
}

function changeRow(difference) {
  const change = changeOf(difference);
  const size = (object) => (object ? bytes(object.size) : NONE);
  return [
    h("bdi.name", difference.key),
    badge(change, CHANGES[change].tone),
    size(difference.old),
    size(difference.new),
  ];
}

function progress({ state, total_keys, written, deleted, conflicts, failed }) {
  if (state === "counting") return `${count(total_keys, "key")} to change so far`;
  const done = written + deleted + conflicts + failed;
  return [
    `${done.toLocaleString()} of ${count(total_keys, "key")}`,
    state === "running" && meter(done, total_keys, "Progress of the restore"),
  ];
}
