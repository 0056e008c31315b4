// S3 requests, which the node signs with the session's key. The bucket and key travel as query parameters, because
// browsers rewrite paths that contain "." or "..".

import { allOf, me, parseXml, query, request, textOf } from "./api.js";

const PARTS_MAX = 10_000;

/** The address at which clients reach S3: the one last entered for a share link, or this node's. */
export const s3Endpoint = () => localStorage.endpoint ?? `${me.s3.scheme}://${location.hostname}:${me.s3.port}`;

/** `at` selects a past state of the bucket: a snapshot or a time. */
export const s3Url = ({ at, ...parameters }) => `s3?${query({ ...parameters, "x-amz-ashlar-at": at })}`;
export const s3 = (method, parameters, options) => request(s3Url(parameters), { method, ...options });

/** Sends an optional document (XML element or text) and returns the XML response, if any. */
export async function s3Xml(method, parameters, content, headers = {}) {
  const serialized = content instanceof Element ? new XMLSerializer().serializeToString(content) : content;
  const body = serialized && new TextEncoder().encode(serialized);
  const checksum = body && method === "PUT" ? { "x-amz-checksum-crc32": crc32(body) } : {};
  const text = await (await s3(method, parameters, { body, headers: { ...checksum, ...headers } })).text();
  const root = text ? parseXml(text.trimStart()) : null;
  // A slow request can fail after status 200.
  if (root?.localName !== "Error") return root;
  const status = textOf(root, "Code") === "PreconditionFailed" ? 412 : 500;
  throw Object.assign(new Error(textOf(root, "Message")), { status });
}

/** Creates an XML element. Empty children are skipped. */
export function xml(name, ...children) {
  const element = document.createElementNS("http://s3.amazonaws.com/doc/2006-03-01/", name);
  element.append(...children.flat().filter(Boolean));
  return element;
}

/** One page of a listing. `next` holds the parameters that select the following page. */
export async function list(parameters, withVersions) {
  const kind = withVersions ? { versions: "" } : { "list-type": 2 };
  const root = await s3Xml("GET", { ...kind, "encoding-type": "url", ...parameters });
  const name = (element, selector) => decodeURIComponent((textOf(element, selector) ?? "").replaceAll("+", " "));
  const folders = allOf(root, "CommonPrefixes").map((entry) => ({ key: name(entry, "Prefix"), isFolder: true }));
  const objects = allOf(root, "Contents, Version, DeleteMarker").map((entry) => ({
    key: name(entry, "Key"),
    versionId: textOf(entry, "VersionId"),
    isLatest: textOf(entry, "IsLatest") === "true",
    isMarker: entry.localName === "DeleteMarker",
    size: Number(textOf(entry, "Size") ?? 0),
    modified: textOf(entry, "LastModified"),
  }));
  const next = withVersions
    ? { "key-marker": name(root, "NextKeyMarker"), "version-id-marker": textOf(root, "NextVersionIdMarker") || null }
    : { "continuation-token": textOf(root, "NextContinuationToken") };
  return { entries: [...folders, ...objects], next: textOf(root, "IsTruncated") === "true" ? next : null };
}

/** Yields the entries of each page of a listing. */
export async function* pages(parameters, withVersions) {
  for (let cursor = {}; cursor; ) {
    const page = await list({ ...parameters, ...cursor }, withVersions);
    yield page.entries;
    cursor = page.next;
  }
}

/** Writes an object in parts and returns its ETag. `send(part, start, end)` writes one part and returns the part's. */
export async function multipart(object, { size, partBytes, headers, condition, signal }, send) {
  signal.throwIfAborted();
  const created = await s3Xml("POST", { ...object, uploads: "" }, null, headers);
  const upload = { ...object, uploadId: textOf(created, "UploadId") };
  if (!upload.uploadId) throw new Error("The node did not start the upload.");
  const step = Math.max(partBytes, Math.ceil(size / PARTS_MAX));
  const parts = new Array(Math.ceil(size / step));
  try {
    await inParallel([...parts.keys()], 2, async (index) => {
      const etag = await send({ ...upload, partNumber: index + 1 }, index * step, Math.min((index + 1) * step, size));
      parts[index] = xml("Part", xml("PartNumber", index + 1), xml("ETag", etag));
      signal.throwIfAborted();
    });
    const etag = textOf(await s3Xml("POST", upload, xml("CompleteMultipartUpload", parts), condition), "ETag");
    if (!etag) throw new Error("The node did not confirm the upload.");
    return etag;
  } catch (error) {
    await Promise.allSettled([s3("DELETE", upload)]);
    throw error;
  }
}

/** Runs `task` on each item, `width` at a time. After a failure it waits for running tasks, then throws. */
export async function inParallel(items, width, task) {
  const queue = items.values();
  let failure;
  const work = async () => {
    for (const item of queue) {
      if (failure) return;
      await task(item).catch((error) => (failure ??= error));
    }
  };
  await Promise.all(Array.from({ length: width }, work));
  if (failure) throw failure;
}

function crc32(bytes) {
  let crc = -1;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0xedb88320 : 0);
  }
  return btoa(String.fromCharCode(...[24, 16, 8, 0].map((shift) => (~crc >>> shift) & 255)));
}
