// Moves objects by copy and delete. The copy requires that the destination is absent, and the deletion that the source
// still has the content that was copied. An interruption can leave an object in both places, but never in neither.

import { except, textOf } from "./api.js";
import { readTags } from "./attributes.js";
import { fill, h } from "./dom.js";
import { count } from "./format.js";
import { ask, field, show } from "./forms.js";
import { inParallel, multipart, pages, s3, s3Xml } from "./s3.js";
import { facts, notice, toast } from "./ui.js";

/** The limit of CopyObject. */
const COPY_BYTES_MAX = 5 * 1024 ** 3;
const PART_BYTES = 256 * 1024 ** 2;
const REASONS_SHOWN = 20;
/** The properties that CopyObject resets unless they are sent. */
const RESET = /^x-amz-(storage-class|website-redirect-location|server-side-encryption(-aws-kms-key-id)?)$/;
/** The properties that a multipart copy must send as well. */
const METADATA = /^(x-amz-meta-|x-ashlar-(cache-control|content-|expires))/;

export function moveEntries(place, entries) {
  const only = entries.length === 1 ? entries[0] : null;
  const name = only?.key.slice(place.prefix.length).replace(/\/$/, "");
  const progress = h("p.muted", { role: "status" });
  const content = [
    field("Bucket", "bucket", { required: true, value: place.bucket }),
    field("Folder", "folder", { value: place.prefix, hint: "Leave empty for the top of the bucket." }),
    name && field("Name", "name", { required: true, value: name }),
    h("p.muted", "Existing objects are never replaced. Previous versions, locks and ACLs do not move."),
    progress,
  ];
  const submit = async (values, signal) => {
    const renamed = values.name !== name && values.name?.replace(/\/*$/, only.isFolder ? "/" : "");
    const folder = values.folder.replace(/^\/$/, "").replace(/[^/]$/, "$&/");
    const moves = entries.map((entry) => ({
      ...entry,
      to: folder + (renamed || entry.key.slice(place.prefix.length)),
    }));
    const report = (moved) => fill(progress, `${count(moved, "object")} moved. Keep this dialog open.`);
    const { moved, kept, reasons } = await moveAll(place.bucket, values.bucket, moves, report, signal);
    if (!kept) return toast(`Moved ${count(moved, "object")}`);
    const summary = notice(`${count(moved, "object")} moved, ${kept.toLocaleString()} left in place.`, "warn");
    return () => show("Some objects were not moved", [summary, facts(reasons)]);
  };
  ask({ title: `Move ${only ? only.key : count(entries.length, "item")}`, content, verb: "Move", submit });
}

async function moveAll(from, bucket, moves, report, signal) {
  const isSelected = (target) =>
    from === bucket && moves.some(({ key, isFolder }) => (isFolder ? target.startsWith(key) : target === key));
  if (moves.some(({ to }) => isSelected(to))) throw new Error("Nothing can be moved into itself or onto itself.");
  await Promise.all([...new Set([from, bucket])].map(refuseSuspended));
  const result = { moved: 0, kept: 0, reasons: [] };
  const move = async ({ key, to }) => {
    // A later page of the listing would find such an object and move it again.
    const reason = isSelected(to)
      ? "Its destination is inside the selection."
      : await moveObject({ bucket: from, key }, { bucket, key: to }, signal).catch((error) => {
          throw signal.aborted ? error : new Error(`The move stopped at ${key}: ${error.message}`);
        });
    if (!reason) report(++result.moved);
    else if (++result.kept <= REASONS_SHOWN) result.reasons.push([key, reason]);
  };
  report(0);
  const { objects = [], folders = [] } = Object.groupBy(moves, ({ isFolder }) => (isFolder ? "folders" : "objects"));
  await inParallel(objects, 4, move);
  for (const { key: prefix, to } of folders) {
    for await (const entries of pages({ bucket: from, prefix })) {
      await inParallel(entries, 4, ({ key }) => move({ key, to: to + key.slice(prefix.length) }));
    }
  }
  return result;
}

/** With versioning suspended, any write or deletion destroys an earlier null version, and no condition prevents it. */
async function refuseSuspended(bucket) {
  if (textOf(await s3Xml("GET", { bucket, versioning: "" }).catch(except(403)), "Status") === "Suspended")
    throw new Error(
      `Versioning is suspended in ${bucket}, so a move could destroy a previous version. Enable it first.`,
    );
}

/** Returns the reason if the object stays in place. */
async function moveObject(source, target, signal) {
  const { headers } = await s3("HEAD", source, { signal });
  const isFolderMarker = source.key.endsWith("/") && headers.get("content-length") === "0";
  if (!(await copy(source, target, headers, signal).catch(except(412)))) {
    const exists = await s3("HEAD", target).catch(except(404));
    if (!exists) return "It changed during the move.";
    if (!isFolderMarker) return "The destination exists.";
  }
  try {
    await s3("DELETE", source, { headers: { "if-match": headers.get("etag") } }).catch(except(404));
    return null;
  } catch (error) {
    if (error.status === 412) return "It changed during the move. The destination has its earlier content.";
    throw new Error(`it was copied, but deleting the original failed (${error.message})`);
  }
}

async function copy(source, target, head, signal) {
  const pick = (pattern) => Object.fromEntries([...head].filter(([name]) => pattern.test(name)));
  const condition = { "if-none-match": "*" };
  const send = async (destination, headers) => {
    const result = await s3Xml("PUT", destination, null, {
      "x-amz-copy-source": `${source.bucket}/${encodeURIComponent(source.key)}`,
      "x-amz-copy-source-if-match": head.get("etag"),
      ...headers,
    });
    return textOf(result, "ETag") ?? Promise.reject(new Error("The node did not confirm the copy."));
  };
  const size = Number(head.get("content-length"));
  if (size <= COPY_BYTES_MAX) return send(target, { ...pick(RESET), ...condition });
  const tags = (await readTags(source)).map((tag) => tag.map(encodeURIComponent).join("=")).join("&");
  const headers = { ...pick(RESET), ...pick(METADATA), ...(tags && { "x-amz-tagging": tags }) };
  return multipart(target, { size, partBytes: PART_BYTES, headers, condition, signal }, (part, start, end) =>
    send(part, { "x-amz-copy-source-range": `bytes=${start}-${end - 1}` }),
  );
}
