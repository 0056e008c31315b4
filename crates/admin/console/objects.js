// The object browser. It holds one page of a listing at a time, so its cost does not depend on the size of the bucket.

import { get, json, query } from "./api.js";
import { bucketHeading } from "./buckets.js";
import { deletedList } from "./deleted.js";
import { downloadLink, share, showObject, versionBadge } from "./details.js";
import { fill, h, icon } from "./dom.js";
import { NONE, bytes, count, date } from "./format.js";
import { ask, checkbox, confirm, field } from "./forms.js";
import { period } from "./history.js";
import { moveEntries } from "./move.js";
import { browsePast, pastName } from "./past.js";
import { chooseRestore, confirmRestore } from "./restore.js";
import { inParallel, list, pages, s3 } from "./s3.js";
import { searchBox } from "./search.js";
import { actions, button, empty, link, notice, refresh, region, rowButton, table, toast } from "./ui.js";
import { acceptDrops, filePicker } from "./upload.js";

const PAGE_ENTRIES = 100;
const TYPING_MS = 200;

export function objectsPage({ bucket, prefix = "", versions, deleted, start, at }) {
  // The listing parameters of the current page and those before it.
  let cursors = [{}];
  let typing;
  const turnTo = (trail) => {
    cursors = trail;
    return listing.update();
  };
  const oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(() => turnTo([{}]), TYPING_MS);
  };
  const filter = h("input", {
    type: "search",
    value: start,
    placeholder: "Name starts with…",
    "aria-label": "Filter by prefix",
    oninput,
  });
  const place = { bucket, prefix, versions, deleted, at };
  const load = () =>
    list(
      { bucket, at, prefix: prefix + filter.value, delimiter: "/", "max-keys": PAGE_ENTRIES, ...cursors.at(-1) },
      versions,
    ).catch((error) => permittedPrefixes(bucket, prefix + filter.value, error));
  const render = ({ entries, next, permitted, denial }) => {
    if (denial) return deniedListing(place, denial);
    if (permitted) return prefixList(place, permitted);
    const shown = entries.filter(({ key, size }) => key !== prefix || size > 0);
    if (!shown.length && !next && cursors.length === 1) {
      if (filter.value)
        return empty("file", "No matches", "The filter matches the start of a name and is case-sensitive.");
      return at
        ? empty("folder", "Nothing was here", "There were no objects here at that time.")
        : empty("upload", "Nothing here yet", "Drop files or folders here, or choose Upload.");
    }
    return (at ? pastTable : entryTable)(place, shown, [
      h("small", `Page ${cursors.length} · ${count(shown.length, "item")}`),
      button("Previous", () => turnTo(cursors.slice(0, -1)), { disabled: cursors.length === 1 }),
      button("Next", () => turnTo([...cursors, next]), { disabled: !next }),
    ]);
  };
  const listing = deleted && !at ? deletedList(place, () => filter.value) : region(load, render);
  const toggles = [viewToggle(place, "versions"), !at && viewToggle(place, "deleted")];
  const browser = h(
    ".card.browser",
    h("header", breadcrumbs(place), actions(toggles, filter, searchBox(place))),
    listing,
  );
  const browse = button("Browse the past", () => browsePast(place));
  if (at) {
    const restore = button(prefix ? "Restore folder" : "Restore bucket", () => confirmRestore(place));
    const present = h(
      "a.button.plain",
      { href: link("buckets/objects", { ...place, at: null }) },
      "Back to the present",
    );
    const banner = notice(`You are viewing the bucket as of ${pastName(at)}. It is read-only.`, "info", present);
    return [bucketHeading(bucket, "Objects", browse, restore), banner, browser];
  }
  return [
    bucketHeading(
      bucket,
      "Objects",
      browse,
      button("Download folder", () => downloadFolder(bucket, prefix)),
      button("New folder", () => newFolder(place)),
      filePicker(place),
    ),
    acceptDrops(browser, place),
  ];
}

/** Switches between the present objects and `view`, which is "versions" or "deleted". */
function viewToggle(place, view) {
  const onchange = () => {
    location.hash = link("buckets/objects", {
      ...place,
      versions: null,
      deleted: null,
      [view]: place[view] ? null : 1,
    });
  };
  return checkbox(`Show ${view}`, view, { checked: Boolean(place[view]), onchange });
}

/** After a listing was denied, finds the places below it that the key may list. */
async function permittedPrefixes(bucket, prefix, error) {
  if (error.code !== "AccessDenied") throw error;
  const below = (await get("/whoami/prefixes", { bucket })).filter((one) => one.startsWith(prefix) && one !== prefix);
  if (!below.length) return { denial: error.message };
  return { permitted: below.filter((one) => !below.includes(`${one}/`)) };
}

function deniedListing(place, message) {
  const advice = h(
    "p.muted",
    "If a changed bucket policy is the cause, a restore can bring back the earlier settings.",
  );
  const restore = button("Restore…", () => chooseRestore(place));
  return [notice(message, "warn", button("Retry", refresh)), !place.at && h(".setting", advice, restore)];
}

function prefixList({ bucket, at }, prefixes) {
  const row = (text) => {
    const prefix = text.slice(0, text.lastIndexOf("/") + 1);
    const href = link("buckets/objects", { bucket, at, prefix, start: text.slice(prefix.length) || null });
    return h(".setting", h("a.name.folder", { href }, icon("folder"), h("bdi", text)));
  };
  return [h("p.setting.muted", "Your key can list only these folders."), prefixes.map(row)];
}

async function downloadFolder(bucket, prefix) {
  // A browser does not show why a download was refused.
  const archive = await json("GET", `archive/check?${query({ bucket, prefix })}`);
  if (!archive.objects) throw new Error("The folder is empty.");
  h("a", { href: `archive?${query({ bucket, prefix })}`, download: true }).click();
  toast(`Downloading ${count(archive.objects, "object")} (${bytes(archive.bytes)})`);
}

function breadcrumbs(place) {
  const crumb = (text, prefix) => h("a", { href: link("buckets/objects", { ...place, prefix }) }, text);
  const folders = place.prefix.split("/").slice(0, -1);
  const trail = folders.map((name, index) => ["/", crumb(name, `${folders.slice(0, index + 1).join("/")}/`)]);
  return h(".crumbs", crumb(place.bucket, ""), trail);
}

function entryTable(place, entries, pager) {
  const selected = () => entries.filter((_, index) => boxes[index].checked);
  const remove = button("Delete selected", () => deleteEntries(place, selected()), { disabled: true });
  const move = button("Move selected", () => moveEntries(place, selected()), { disabled: true });
  const onchange = ({ target }) => {
    if (target === all) for (const box of boxes) box.checked = all.checked;
    all.checked = boxes.every((box) => box.checked);
    move.disabled = remove.disabled = !selected().length;
  };
  const selector = (name) => h("input", { type: "checkbox", "aria-label": `Select ${name}`, onchange });
  const [all, boxes] = [selector("all"), entries.map(({ key }) => selector(key))];
  const rows = entries.map((entry, index) => [boxes[index], ...entryCells(place, entry)]);
  const footer = h("footer", !place.versions && move, remove, actions(pager));
  return [table([all, "Name", "Size", "Modified", ""], rows), footer];
}

function pastTable(place, entries, pager) {
  const rows = entries.map((entry) => entryCells(place, entry));
  return [h(".past", table(["Name", "Size", "Modified", ""], rows)), h("footer", actions(pager))];
}

function entryCells(place, entry) {
  const { bucket, at } = place;
  const name = entry.key.slice(place.prefix.length) || entry.key;
  if (entry.isFolder) {
    const href = link("buckets/objects", { ...place, prefix: entry.key });
    const control = at
      ? rowButton("Restore", name, () => confirmRestore({ bucket, at, prefix: entry.key }))
      : rowButton("Download", name, () => downloadFolder(bucket, entry.key));
    return [h("a.name.folder", { href }, icon("folder"), h("bdi", name)), NONE, NONE, actions(control)];
  }
  const label = [icon("file"), h("bdi", name)];
  if (entry.isMarker) return [[h("span.name", label), versionBadge(entry)], NONE, date(entry.modified), ""];
  const object = { bucket, key: entry.key, versionId: entry.versionId, at };
  // A restore brings back the object that was current, and cannot select a version.
  const control = at
    ? !place.versions && rowButton("Restore", name, () => confirmRestore(object))
    : rowButton("Share", name, () => share(object));
  return [
    [h("button.name", { onclick: () => showObject(object) }, label), place.versions && versionBadge(entry)],
    bytes(entry.size),
    date(entry.modified),
    actions(control, downloadLink(object, "quiet")),
  ];
}

function newFolder({ bucket, prefix }) {
  const submit = ({ name }) => s3("PUT", { bucket, key: `${prefix}${name.replace(/\/$/, "")}/` });
  ask({ title: "New folder", content: field("Name", "name", { required: true }), verb: "Create", submit });
}

/** Says whether a deletion can be undone. */
async function recoveryAdvice(bucket, versions) {
  // A key that cannot read the history may still delete.
  const history = await get("/buckets/history", { bucket }).catch(() => null);
  if (history?.earliest_ms)
    return `The bucket's history keeps deleted objects for ${period(history.keep_seconds)}, so they can be restored. `;
  const otherwise = versions ? "these versions are deleted permanently" : "this can be undone only if versioning is on";
  if (!history) return `If the bucket has a history, an administrator can restore from it. Otherwise, ${otherwise}. `;
  if (history.snapshots.length) return `What a snapshot contains can be restored. Otherwise, ${otherwise}. `;
  return `The bucket has no history, so ${otherwise}. `;
}

async function deleteEntries({ bucket, versions }, entries) {
  const folders = entries.filter((entry) => entry.isFolder);
  const progress = h("span.muted", { role: "status" });
  const consequence = [
    folders.length > 0 && `This includes everything in ${count(folders.length, "folder")}. `,
    await recoveryAdvice(bucket, versions),
    progress,
  ];
  confirm(
    "Delete",
    entries.length === 1 ? entries[0].key : count(entries.length, "item"),
    consequence,
    async (_, signal) => {
      let deleted = 0;
      const deleteAll = (objects) =>
        inParallel(objects, 5, async ({ key, versionId }) => {
          await s3("DELETE", { bucket, key, versionId }, { signal });
          fill(progress, `${++deleted} deleted.`);
        });
      await deleteAll(entries.filter((entry) => !entry.isFolder));
      for (const folder of folders) {
        for await (const page of pages({ bucket, prefix: folder.key }, versions)) await deleteAll(page);
      }
    },
  );
}
