// The deleted objects in and below a folder: the keys that the history has and the present listing lacks.

import { h } from "./dom.js";
import { NONE, bytes, count, instant } from "./format.js";
import { author, scanRegion } from "./log.js";
import { pages } from "./s3.js";
import { actions, empty, link, nameButton, table } from "./ui.js";
import { leavesObject, showVersions, versionActions } from "./versions.js";

const ROUND_ROWS = 100;
// One key with very many changes must not hide the keys after it.
const CHANGES_PER_KEY = 100;

/** `start()` returns the text with which the names must start. */
export function deletedList(place, start) {
  const parameters = () => ({ prefix: place.prefix + start(), per_key: CHANGES_PER_KEY });
  return scanRegion(place.bucket, "/buckets/history/log", {
    begin: () => ({ parameters: parameters(), deleted: [], unfinished: [] }),
    add: addPage,
    isFull: ({ deleted, round }) => deleted.length > round * ROUND_ROWS,
    render: (scan, more) => deletedTable(place, scan, more),
  });
}

async function addPage(scan, page) {
  const groups = [...Map.groupBy(scan.unfinished.concat(page.changes), ({ key }) => key)];
  // The changes of the last key may continue on the next page.
  scan.unfinished = page.cursor === null ? [] : (groups.pop()?.[1] ?? []);
  if (!groups.length) return;
  const present = await presentKeys(scan, groups.length);
  scan.deleted.push(...groups.filter(([key]) => !present.has(key)).map(lastVersion));
  [scan.lastKey] = groups.at(-1);
}

/** The log has every present key, so a listing of as many keys reaches at least as far. */
async function presentKeys({ history, parameters, lastKey }, wanted) {
  const keys = new Set();
  for await (const entries of pages({ bucket: history.bucket, prefix: parameters.prefix, "start-after": lastKey })) {
    for (const { key } of entries) keys.add(key);
    if (keys.size >= wanted) break;
  }
  return keys;
}

/** The newest object of a key, and the first change that removed or hid it. The log may lack either. */
function lastVersion([key, changes]) {
  const index = changes.findIndex(leavesObject);
  if (index < 0) return { key };
  const deletions = changes.slice(0, index).filter(({ action }) => action !== "remove-marker");
  const later = deletions.filter(({ time_ms }) => time_ms >= changes[index].time_ms);
  return { key, version: changes[index], deletion: later.sort((a, b) => a.time_ms - b.time_ms)[0] };
}

function deletedTable({ bucket, prefix }, { history, deleted, round, cursor }, more) {
  if (!deleted.length && cursor === null)
    return empty("file", "No deleted objects", "The history has none in this folder or below it.");
  const row = ({ key, version, deletion }) => {
    const name = key.slice(prefix.length) || key;
    return [
      nameButton("file", h("bdi", name), () => showVersions({ bucket, key })),
      bytes(version?.size),
      deletion ? h("time", instant(deletion.time_ms)) : NONE,
      author(deletion ?? {}),
      version && versionActions(history, version, deletion, name),
    ];
  };
  const rows = deleted.slice(0, round * ROUND_ROWS).map(row);
  const hasMore = cursor !== null || deleted.length > rows.length;
  const footer = h(
    "footer",
    h("a", { href: link("buckets/changes", { bucket, prefix }) }, "Restore many at once"),
    actions(h("small", count(rows.length, "deleted object"), hasMore && " so far"), hasMore && more("Find more")),
  );
  return [h(".past.log", table(["Name", "Size", "Deleted", "By", ""], rows)), footer];
}
