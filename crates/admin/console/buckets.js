// The list of buckets, and the heading of a bucket's pages.

import { allOf, except, get, me, post, textOf } from "./api.js";
import { fill, h, icon } from "./dom.js";
import { NONE, bytes, count, date } from "./format.js";
import { ask, checkbox, choice, field } from "./forms.js";
import { publicBadge } from "./public.js";
import { s3Xml, xml } from "./s3.js";
import { actions, badge, button, createButton, empty, heading, link, region, table, toast } from "./ui.js";

const WINDOWS = [
  ["", "Off"],
  [86400, "Keep for 1 day"],
  [7 * 86400, "Keep for 7 days"],
  [30 * 86400, "Keep for 30 days"],
];

export function bucketsPage() {
  return [
    heading(
      "Buckets",
      "The buckets of your account",
      button("Open by name", openByName),
      createButton("Create bucket", create),
    ),
    region(() => Promise.all([s3Xml("GET", {}).catch(except(403)), usageByName()]), bucketList),
  ];
}

export function bucketHeading(bucket, current, ...controls) {
  const tab = (title) => {
    const href = link(`buckets/${title.toLowerCase()}`, { bucket });
    return h("a", { href, "aria-current": title === current && "page" }, title);
  };
  const subtitle = [`s3://${bucket} `, publicBadge(bucket)];
  return [heading(bucket, subtitle, controls), h(".tabs", ["Objects", "Changes", "History", "Settings"].map(tab))];
}

export async function usageByName() {
  const usage = me.can_view_cluster ? await get("/buckets").catch(except(503)) : null;
  return new Map(usage?.map((bucket) => [bucket.name, bucket]));
}

export function setVersioning(bucket, status) {
  return s3Xml("PUT", { bucket, versioning: "" }, xml("VersioningConfiguration", xml("Status", status)));
}

function bucketList([listing, usage]) {
  if (!listing)
    return h(
      ".card",
      empty("policy", "This key cannot list buckets", "Use “Open by name” for a bucket that it can access."),
    );
  const buckets = allOf(listing, "Bucket").map((entry) => ({
    name: textOf(entry, "Name"),
    created: textOf(entry, "CreationDate"),
    visibility: publicBadge(textOf(entry, "Name")),
  }));
  if (!buckets.length)
    return h(".card", empty("bucket", "No buckets yet", "Create a bucket to start storing objects."));
  const heads = ["Name", ...(usage.size ? ["Objects", "Size", "History", "Versioning"] : []), "Created", ""];
  const row = ({ name, created, visibility }) => [
    [h("a.name", { href: link("buckets/objects", { bucket: name }) }, icon("bucket"), name), visibility],
    ...(usage.size ? usageCells(usage.get(name)) : []),
    date(created),
    actions(h("a.button.quiet", { href: link("buckets/settings", { bucket: name }) }, "Settings")),
  ];
  const results = h("");
  const oninput = () => {
    const rows = buckets.filter(({ name }) => name.includes(filter.value)).map(row);
    fill(
      results,
      rows.length ? table(heads, rows) : empty("bucket", "No matches", "No bucket name contains this text."),
    );
  };
  const filter = h("input", { type: "search", placeholder: "Filter buckets", "aria-label": "Filter buckets", oninput });
  oninput();
  return h(".card", h("header", filter), results);
}

function usageCells(usage) {
  if (!usage) return [NONE, NONE, NONE, NONE];
  const { history_versions, history_bytes, quota_bytes, versions } = usage;
  // The totals and the history are not counted at the same instant.
  const objects = Math.max(0, usage.objects - history_versions);
  const size = Math.max(0, usage.bytes - history_bytes);
  return [
    [objects.toLocaleString(), versions !== "off" && h("small", " with versions")],
    [
      bytes(size),
      quota_bytes !== null && h("small", ` of ${bytes(quota_bytes)}`),
      usage.saved_bytes > 0 && h("small", `, ${bytes(usage.saved_bytes)} saved by compression`),
    ],
    history_versions ? [bytes(history_bytes), h("small", ` in ${count(history_versions, "version")}`)] : NONE,
    badge(versions, versions === "on" ? "good" : "plain"),
  ];
}

function openByName() {
  const submit = async ({ bucket, folder }) => {
    location.hash = link("buckets/objects", { bucket, prefix: folder.replace(/[^/]$/, "$&/") });
  };
  const content = [field("Name", "bucket", { required: true }), field("Folder", "folder", { placeholder: "Optional" })];
  ask({ title: "Open a bucket", content, verb: "Open", submit });
}

function create() {
  const content = [
    field("Name", "bucket", { required: true, hint: "3 to 63 lowercase letters, digits, hyphens and dots." }),
    choice("History", "keep", WINDOWS),
    h("small", "A history lets you undo overwrites and deletions. What it keeps counts towards usage and quotas."),
    checkbox("Keep previous versions of objects", "versioning"),
    checkbox("Enable object lock (versioning then stays on permanently)", "lock"),
  ];
  const submit = async ({ bucket, keep, versioning, lock }) => {
    // CreateBucket succeeds on an existing bucket of the same owner, whose versioning must not change.
    if (
      await s3Xml("HEAD", { bucket }).then(
        () => true,
        () => false,
      )
    )
      throw new Error("This bucket already exists.");
    await s3Xml("PUT", { bucket }, null, lock && { "x-amz-bucket-object-lock-enabled": "true" });
    if (versioning && !lock) await setVersioning(bucket, "Enabled");
    if (keep)
      await post("/buckets/history", { bucket, keep_seconds: Number(keep) }).catch((error) =>
        toast(`The bucket was created, but turning on its history failed: ${error.message}`, "bad"),
      );
    location.hash = link("buckets/objects", { bucket });
  };
  ask({ title: "Create a bucket", content, verb: "Create", submit });
}
