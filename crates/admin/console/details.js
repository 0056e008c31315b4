// One object: preview, properties, versions and share links. Content is shown only as text or in a media element.

import { except, json } from "./api.js";
import { lockCard, tagCard } from "./attributes.js";
import { h, icon } from "./dom.js";
import { NONE, bytes, date } from "./format.js";
import { ask, choice, copyable, field, show } from "./forms.js";
import { pastName } from "./past.js";
import { confirmRestore } from "./restore.js";
import { list, s3, s3Endpoint, s3Url, s3Xml } from "./s3.js";
import { actions, badge, button, card, empty, facts, region, rowButton, table } from "./ui.js";
import { showVersions } from "./versions.js";

const PREVIEW_BYTES = 64 * 1024;
const IMAGE_BYTES_MAX = 32 * 1024 * 1024;
const VERSIONS_SHOWN = 50;
const LIFETIMES = [
  [3600, "1 hour"],
  [86400, "1 day"],
  [7 * 86400, "7 days"],
];
const MEDIA = new Map([
  ...["png", "jpeg", "gif", "webp", "avif"].map((extension) => [extension, `image/${extension}`]),
  ["jpg", "image/jpeg"],
  ["svg", "image/svg+xml"],
  ["mp4", "video/mp4"],
  ["webm", "video/webm"],
  ["mp3", "audio/mpeg"],
  ["ogg", "audio/ogg"],
  ["wav", "audio/wav"],
]);

export function downloadLink(object, style) {
  const attributes = { href: s3Url(object), download: true, "aria-label": `Download ${object.key}` };
  return h(`a.button.${style}`, attributes, style === "primary" && icon("download"), "Download");
}

export function versionBadge({ isMarker, isLatest }) {
  if (isMarker) return badge("delete marker", "warn");
  return isLatest ? badge("current", "good") : badge("previous");
}

export function showObject(object) {
  const load = async () => {
    const { headers } = await s3("HEAD", object);
    return [h(".preview", await preview(object, headers)), properties(object, headers)];
  };
  const { bucket, key, at, versionId } = object;
  const loadVersions = () => list({ bucket, prefix: key, "max-keys": VERSIONS_SHOWN }, true).catch(except(403));
  const control = at
    ? !versionId && button("Restore", () => confirmRestore(object))
    : button("Share", () => share(object));
  const past = button("Past versions", () => showVersions(object));
  const content = [
    h(".row", downloadLink(object, "primary"), control, past),
    region(load, (parts) => parts),
    !at && [tagCard(object), lockCard(object), region(loadVersions, (page) => page && versionList(object, page))],
  ];
  show(object.key.split("/").at(-1), content, "drawer");
}

export function share({ bucket, key, versionId }) {
  if (key.split("/").some((part) => part === "." || part === ".."))
    throw new Error("Browsers cannot open a link to a key that contains “.” or “..” as a folder.");
  const value = s3Endpoint();
  const content = [
    h("p", "Anyone with the link can download this object until the link expires or your key is disabled."),
    choice("Expires after", "seconds", LIFETIMES),
    field("S3 endpoint", "endpoint", {
      value,
      type: "url",
      required: true,
      hint: "The address at which recipients reach the cluster.",
    }),
  ];
  const submit = async ({ seconds, endpoint }) => {
    const { origin, host } = new URL(endpoint);
    const { path } = await json("POST", "share", { bucket, key, version: versionId, host, seconds: Number(seconds) });
    if (endpoint !== value) localStorage.endpoint = origin;
    return () => show("Share link", copyable("URL", origin + path));
  };
  ask({ title: `Share ${key}`, content, verb: "Create link", submit });
}

async function preview(object, headers) {
  const size = Number(headers.get("content-length"));
  const none = empty("file", "No preview", size ? "Download the object to open it." : "The object is empty.");
  const declared = [...MEDIA.values()].find((type) => type === headers.get("content-type"));
  const type = declared ?? MEDIA.get(object.key.split(".").at(-1).toLowerCase());
  const kind = type?.split("/")[0];
  if (!size || (kind === "image" && size > IMAGE_BYTES_MAX)) return none;
  if (type) {
    // The fragment makes the browser load an overwritten image again.
    const src = `${s3Url({ ...object, "response-content-type": type })}#${headers.get("etag")}`;
    const onerror = ({ target }) => target.replaceWith(none);
    return kind === "image" ? h("img", { src, onerror, alt: object.key }) : h(kind, { src, onerror, controls: true });
  }
  const text = await (await s3("GET", object, { headers: { range: `bytes=0-${PREVIEW_BYTES - 1}` } })).text();
  if (text.includes("\0")) return none;
  return h("pre", { tabindex: 0 }, text, size > PREVIEW_BYTES && `\n… (first ${bytes(PREVIEW_BYTES)})`);
}

function properties({ bucket, key, at }, headers) {
  return facts([
    ["Location", `s3://${bucket}/${key}`],
    ["As of", at && pastName(at)],
    ["Size", bytes(Number(headers.get("content-length")))],
    ["Type", headers.get("x-ashlar-content-type")],
    ["Modified", date(headers.get("last-modified"))],
    ["ETag", headers.get("etag")],
    ["Version", headers.get("x-amz-version-id")],
    ["Encryption", headers.get("x-amz-server-side-encryption")],
    ["KMS key", headers.get("x-amz-server-side-encryption-aws-kms-key-id")],
    ...[...headers].filter(([name]) => name.startsWith("x-amz-meta-")),
  ]);
}

function versionList({ bucket, key }, page) {
  const versions = page.entries.filter((entry) => entry.key === key);
  if (versions.every(({ versionId }) => versionId === "null")) return null;
  const row = (entry) => {
    const version = { bucket, key, versionId: entry.versionId };
    const controls = [
      !entry.isLatest && rowButton("Restore", entry.versionId, () => restore(version)),
      downloadLink(version, "quiet"),
    ];
    return [
      date(entry.modified),
      versionBadge(entry),
      entry.isMarker ? NONE : bytes(entry.size),
      !entry.isMarker && actions(controls),
    ];
  };
  const more = versions.length === VERSIONS_SHOWN && h("small", "“Show versions” lists older ones");
  return card("Versions", more, table(["Modified", "State", "Size", ""], versions.map(row)));
}

function restore({ bucket, key, versionId }) {
  const source = `${bucket}/${encodeURIComponent(key)}?versionId=${versionId}`;
  const submit = () => s3Xml("PUT", { bucket, key }, null, { "x-amz-copy-source": source });
  const content = h(
    "p",
    "A copy of it becomes the current version. If versioning is suspended, the copy replaces the unversioned object.",
  );
  ask({ title: "Restore this version?", content, verb: "Restore", submit, done: "Version restored" });
}
