// Finds the objects of a bucket by name, size, time, content type, metadata and tags. The conditions are part of the address.

import { bucketHeading } from "./buckets.js";
import { downloadLink, showObject } from "./details.js";
import { h, icon } from "./dom.js";
import { NONE, bytes, count, date, items } from "./format.js";
import { field, form } from "./forms.js";
import { pastName } from "./past.js";
import { s3 } from "./s3.js";
import { actions, button, empty, link, notice, region, table } from "./ui.js";

const PAGE_ENTRIES = 100;
/** A page ends after this many requests, each of which examines up to 100,000 objects. */
const REQUESTS_MAX = 10;
const MIB = 2 ** 20;

/** The box on the object browser. It searches the folder and everything below it. */
export function searchBox({ bucket, prefix, at }) {
  const input = h("input", { type: "search", placeholder: "Search all folders…", "aria-label": "Search objects" });
  const onsubmit = (event) => {
    event.preventDefault();
    location.hash = link("buckets/search", { bucket, prefix, at, name: input.value });
  };
  return h("form", { role: "search", onsubmit }, input);
}

export function searchPage({ bucket, at, ...conditions }) {
  const input = (label, name, attributes) => field(label, name, { value: conditions[name] ?? "", ...attributes });
  const size = { type: "number", min: 0, step: "any" };
  const hint = "Commas separate conditions. In a value, write ? for a comma.";
  const more = h(
    ".conditions",
    input("Content type", "type", { placeholder: "image" }),
    input("Tags", "tags", { placeholder: "team=red, reviewed", hint }),
    input("Metadata", "metadata", { placeholder: "author=ana*", hint }),
    input("At least (MiB)", "min", size),
    input("At most (MiB)", "max", size),
    input("Modified since", "since", { type: "datetime-local" }),
    input("Modified before", "before", { type: "datetime-local" }),
  );
  const open = Object.keys(conditions).some((name) => name !== "name" && name !== "prefix");
  const fields = [
    h(
      ".conditions",
      input("Name", "name", { type: "search", placeholder: "report, or *.pdf" }),
      input("In folder", "prefix"),
    ),
    h("details", { open }, h("summary", "More conditions"), more),
  ];
  const submit = (values) => {
    const given = Object.entries(values).filter(([, value]) => value);
    location.hash = link("buckets/search", { bucket, at, ...Object.fromEntries(given) });
  };
  return [
    bucketHeading(bucket, "Objects"),
    at && notice(`You are searching the bucket as of ${pastName(at)}.`, "info"),
    h(".card.search", form(fields, h("button.primary", "Search"), submit)),
    h(".card.results", results({ bucket, at }, conditions)),
  ];
}

function results(place, conditions) {
  // The key after which the current page starts, and those of the pages before it.
  let starts = [null];
  const turnTo = (trail) => {
    starts = trail;
    return listing.update();
  };
  const load = async () => findPage({ ...place, ...parameters(conditions) }, starts.at(-1));
  const listing = region(load, ({ objects, examined, next }) => {
    if (!objects.length && !next && starts.length === 1)
      return empty("file", "No matches", `No readable object matches. ${count(examined, "object")} examined.`);
    const pager = actions(
      h("small", `Page ${starts.length} · ${count(objects.length, "result")} in ${count(examined, "object")}`),
      button("Previous", () => turnTo(starts.slice(0, -1)), { disabled: starts.length === 1 }),
      button("Next", () => turnTo([...starts, next]), { disabled: !next }),
    );
    const rows = objects.map((object) => cells(place, object));
    return [table(["Name", "Size", "Modified", "Tags", ""], rows), h("footer", pager)];
  });
  return listing;
}

async function findPage(request, start) {
  const page = { objects: [], examined: 0, next: start };
  for (let sent = 0; sent < REQUESTS_MAX && page.objects.length < PAGE_ENTRIES; sent++) {
    const limits = { "start-after": page.next, "max-keys": PAGE_ENTRIES - page.objects.length };
    const found = await (await s3("GET", { ...request, search: "", ...limits })).json();
    page.objects.push(...found.objects);
    page.examined += found.examined;
    page.next = found.nextStartAfter;
    if (!page.next) break;
  }
  return page;
}

/** Text without a wildcard matches any value that contains it. */
const pattern = (text) => text && (/[*?]/.test(text) ? text : `*${text.replaceAll("\\", "\\\\")}*`);

/** A name with a slash is matched against the whole key. */
function parameters({ name, prefix, type, tags, metadata, min, max, since, before }) {
  const pairs = (kind, text) =>
    items(text ?? "").map((item) => {
      const [key, ...value] = item.split("=");
      return [`${kind}:${key.trim()}`, value.length ? value.join("=").trim() : "*"];
    });
  const time = (text) => text && new Date(text).toISOString();
  const all = {
    prefix,
    [name?.includes("/") ? "path" : "name"]: pattern(name),
    "ignore-case": "true",
    "content-type": pattern(type),
    "size-min": min && String(Math.ceil(min * MIB)),
    "size-max": max && String(Math.floor(max * MIB)),
    "modified-from": time(since),
    "modified-before": time(before),
  };
  const named = [...pairs("tag", tags), ...pairs("meta", metadata)];
  if (new Set(named.map(([key]) => key)).size < named.length)
    throw new Error("A tag or a metadata name is given twice, but an object has only one value for it.");
  return Object.fromEntries([...Object.entries(all).filter(([, value]) => value), ...named]);
}

function cells(place, { key, size, lastModified, tags }) {
  const object = { ...place, key };
  const shownTags = Object.entries(tags ?? {}).map(([name, value]) => `${name}=${value}`);
  return [
    h("button.name", { onclick: () => showObject(object) }, icon("file"), h("bdi", key)),
    bytes(size),
    date(lastModified),
    shownTags.length ? h("bdi", shownTags.join(", ")) : NONE,
    actions(downloadLink(object, "quiet")),
  ];
}
