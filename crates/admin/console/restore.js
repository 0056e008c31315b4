// Restores a past state of a bucket: the confirmation, the progress and the undo.

import { post } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, date, sentence } from "./format.js";
import { ask, confirm, show } from "./forms.js";
import { choosePast, pastName } from "./past.js";
import { loadPlan, planView, shownDifferences } from "./restore-plan.js";
import {
  canRestoreSettings,
  changedSettings,
  saveReport,
  savedReport,
  settingOutcomes,
  settingsOption,
  warningNotices,
} from "./restore-settings.js";
import { badge, button, card, empty, facts, link, meter, notice, table } from "./ui.js";

const TONES = { finished: "good", cancelling: "warn", cancelled: "warn", failed: "bad" };

export const isRunning = (restore) => ["counting", "running", "cancelling"].includes(restore?.state);

/** Asks for a past state, and restores the bucket or a folder to it. It makes no S3 request, which a policy could deny. */
export function chooseRestore({ bucket, prefix }) {
  const submit = async (at) => {
    const plan = await planRestore({ bucket, at, prefix });
    return () => confirmPlan(plan);
  };
  return choosePast({ bucket, prefix }, { title: "Choose the state to restore", verb: "Preview", submit });
}

/** Without `key` and `prefix`, a restore covers the bucket. */
export const planRestore = ({ bucket, at, prefix, key }) => loadPlan({ bucket, at, prefix: prefix || null, key });

export const confirmRestore = async (selection, options) => confirmPlan(await planRestore(selection), options);

/** Shows what a restore in place would change, then starts it. */
export function confirmPlan(plan, { verb = "Restore", withSettings = false } = {}) {
  const { restore, report } = plan;
  const { bucket, at } = restore;
  const title = verb === "Undo" ? "Undo the restore" : `Restore ${scope(restore)}`;
  if (plan.cursor === null && !shownDifferences(plan).length && !canRestoreSettings(report)) {
    const nothing = empty("check", "Nothing to restore", `No object differs from ${pastName(at)}.`);
    return show(title, [nothing, changedSettings(report)]);
  }
  const effect = `This returns ${scope(restore)} to ${pastName(at)}. A snapshot is taken first, so you can undo it.`;
  const content = [
    // Focus on a control would scroll a long dialog past the deletions.
    h("p", { tabindex: -1, autofocus: true }, effect),
    planView(plan),
    changedSettings(report),
    settingsOption(plan, withSettings),
  ];
  const submit = async ({ settings }) => {
    saveReport(bucket, await post("/buckets/restore", { ...restore, settings: Boolean(settings) }));
    location.hash = link("buckets/history", { bucket });
  };
  ask({ title: `${title}?`, content, verb, danger: true, submit, done: "Restore started" });
}

/** The latest restore of a bucket. `snapshots` is absent if the caller may not list them. */
export function restoreCard({ bucket, restore, snapshots }) {
  const { state, at, to, written, deleted, conflicts, failed, problems, error } = restore;
  const report = savedReport(bucket, restore);
  const exists = (name) => name && (snapshots?.some((snapshot) => snapshot.name === name) ?? true);
  const undo = [report?.settings_undo, restore.undo].find(exists);
  const control = isRunning(restore)
    ? state !== "cancelling" && cancelButton(bucket)
    : undo && undoButton({ ...restore, bucket, at: undo }, undo === report?.settings_undo);
  const missed = conflicts + failed;
  const hasProblems = state === "finished" && (missed > 0 || report?.settings.some((setting) => setting.error));
  const status = hasProblems ? badge("Finished with problems", "warn") : badge(sentence(state), TONES[state]);
  const summary = facts([
    ["Restores", h("bdi", `${sentence(scope(restore))} to ${pastName(at)}`)],
    ["Destination", to && h("bdi", `s3://${to}`)],
    ["Started", `${date(restore.started_ms)} by ${restore.principal}`],
    ["Progress", progress(restore)],
    ["Written", `${count(written, "object")} (${bytes(restore.written_bytes)})`],
    ["Deleted", count(deleted, "object")],
    ["Skipped", conflicts > 0 && count(conflicts, "key")],
    ["Failed", failed > 0 && count(failed, "key")],
    ["Undo snapshot", undo],
  ]);
  const problemRow = (problem) => [h("bdi.name", problem.key), h("p", sentence(problem.reason))];
  return card(
    "Latest restore",
    [status, control],
    h(
      ".setting.stack",
      error && notice(sentence(error), state === "failed" ? "bad" : "warn"),
      summary,
      report && [settingOutcomes(report), warningNotices(report)],
    ),
    problems.length > 0 && table(["Not restored", "Reason"], problems.map(problemRow)),
    missed > problems.length && h("p.setting.muted", `The first ${problems.length} keys are shown.`),
  );
}

function cancelButton(bucket) {
  const consequence = "The keys and settings that it has already changed stay changed.";
  const submit = () => post("/buckets/restore/cancel", { bucket });
  return button("Cancel restore", () => confirm("Stop", "the restore", consequence, submit));
}

function undoButton(selection, withSettings) {
  // The console does not have the list, and would revert all other keys too.
  if (selection.has_key_list) return h("small", "To undo it, restore the same list on the command line.");
  return button("Undo", () => confirmRestore(selection, { verb: "Undo", withSettings }));
}

function scope({ prefix, key, has_key_list }) {
  if (has_key_list) return "a list of keys";
  if (key) return `the object ${key}`;
  if (!prefix) return "the whole bucket";
  return prefix.endsWith("/") ? `the folder ${prefix}` : `the keys that start with ${prefix}`;
}

function progress({ state, total_keys, written, deleted, conflicts, failed }) {
  if (state === "counting") return `${count(total_keys, "key")} to change so far`;
  const done = written + deleted + conflicts + failed;
  return [
    `${done.toLocaleString()} of ${count(total_keys, "key")}`,
    state === "running" && meter(done, total_keys, "Progress of the restore"),
  ];
}
