// The past versions of one key, from the bucket's history.

import { h } from "./dom.js";
import { bytes, instant } from "./format.js";
import { show } from "./forms.js";
import { author, changeBadge, scanRegion } from "./log.js";
import { snapshotTime } from "./past.js";
import { shownDifferences } from "./restore-plan.js";
import { confirmPlan, planRestore } from "./restore.js";
import { s3, s3Url } from "./s3.js";
import { actions, empty, link, rowButton, table } from "./ui.js";

const ROUND_ROWS = 50;

/** Whether a change left an object, as opposed to removing or hiding one. */
export const leavesObject = ({ action }) => ["write", "restore", "edit"].includes(action);

export function showVersions({ bucket, key }) {
  const list = scanRegion(bucket, "/buckets/history/log", {
    begin: () => ({ parameters: { key }, changes: [] }),
    add: ({ changes }, page) => changes.push(...page.changes),
    isFull: ({ changes, round }) => changes.length > round * ROUND_ROWS,
    render: versionTable,
  });
  const chart = h("a", { href: link("buckets/changes", { bucket, key }) }, "Show the chart of its changes");
  show(`Past versions of ${key}`, [h(".card.log", list), chart], "drawer");
}

/** Buttons that download and restore the object that `change` left. `next` is the key's following change, if any. */
export function versionActions(history, change, next, subject) {
  const at = stateBetween(history, change, next);
  if (!at) return next && h("small", "No readable state has it");
  const object = { bucket: history.bucket, key: change.key, at };
  return actions(
    rowButton("Restore", subject, () => restore(object, change)),
    rowButton("Download", subject, () => download(object, change)),
  );
}

function versionTable({ history, changes, round, cursor }, more) {
  if (!changes.length && cursor === null) return empty("job", "No versions", "The history has nothing for this key.");
  const shown = changes.toSorted((a, b) => b.time_ms - a.time_ms).slice(0, round * ROUND_ROWS);
  const row = (change, index) => [
    h("time", instant(change.time_ms)),
    [changeBadge(change), leavesObject(change) && h("small.detail", bytes(change.size))],
    author(change),
    leavesObject(change) &&
      versionActions(history, change, shown[index - 1], `the version of ${instant(change.time_ms)}`),
  ];
  const hasMore = cursor !== null || changes.length > shown.length;
  return [table(["Time", "Change", "By", ""], shown.map(row)), hasMore && h("footer", more("Show older"))];
}

/** A readable state that has `change` but not `next`. A version can be much older than the window that keeps it. */
function stateBetween({ earliest_ms, snapshots }, change, next) {
  const isBetween = (ms) => ms >= change.time_ms && ms < (next?.time_ms ?? Infinity);
  const isReadable = (ms) => earliest_ms !== null && ms >= earliest_ms && isBetween(ms);
  if (isReadable(change.time_ms)) return change.time;
  if (next && isReadable(next.time_ms - 1)) return next.before;
  const oldestFirst = snapshots.toSorted((a, b) => snapshotTime(a) - snapshotTime(b));
  return oldestFirst.find((snapshot) => isBetween(snapshotTime(snapshot)))?.name;
}

async function restore(object, { etag }) {
  const plan = await planRestore(object);
  // The change may have edited a noncurrent version, or the version may have been purged since.
  if (shownDifferences(plan).some((difference) => difference.new?.etag !== etag))
    throw new Error("This version was not the current one at that time. Choose another entry of its past versions.");
  confirmPlan(plan);
}

async function download(object, { version_id, etag }) {
  const version = { ...object, versionId: version_id === "null" ? null : version_id };
  // A browser does not show why a download was refused, and the response to a HEAD has no message.
  const response = await s3("GET", version, { headers: { "if-match": `"${etag}"` } });
  await response.body.cancel();
  h("a", { href: s3Url(version), download: true }).click();
}
