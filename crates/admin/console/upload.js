// Uploads files, large ones in parts. An upload replaces an existing object only after confirmation.

import { fill, h } from "./dom.js";
import { bytes, count } from "./format.js";
import { inParallel, multipart, s3 } from "./s3.js";
import { actions, button, meter, notice, refresh, toast } from "./ui.js";

const PART_BYTES = 8 * 1024 * 1024;
const ATTEMPTS = 3;

export function filePicker(place) {
  const onchange = () => {
    upload(
      place,
      [...input.files].map((file) => ({ file, path: file.name })),
    );
    input.value = "";
  };
  const input = h("input", { type: "file", multiple: true, hidden: true, onchange });
  return [input, button("Upload", () => input.click(), { style: "primary", symbol: "upload" })];
}

export function acceptDrops(element, place) {
  for (const type of ["dragover", "dragleave", "drop"]) {
    element.addEventListener(type, (event) => {
      event.preventDefault();
      element.classList.toggle("dropping", type === "dragover");
    });
  }
  element.addEventListener("drop", ({ dataTransfer }) => {
    const entries = [...dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    Array.fromAsync(walk(entries)).then(
      (files) => upload(place, files),
      (error) => toast(error.message, "bad"),
    );
  });
  return element;
}

async function* walk(entries) {
  for (const entry of entries) {
    if (entry.isFile) {
      yield { file: await new Promise(entry.file.bind(entry)), path: entry.fullPath.slice(1) };
      continue;
    }
    const reader = entry.createReader();
    const read = () => new Promise(reader.readEntries.bind(reader));
    for (let batch = await read(); batch.length; batch = await read()) yield* walk(batch);
  }
}

async function upload(place, files, replace = false) {
  if (!files.length) return;
  const controller = new AbortController();
  const { signal } = controller;
  const total = files.reduce((sum, { file }) => sum + file.size, 0);
  const [bar, detail] = [meter(0, total, "Upload progress"), h("small", bytes(total))];
  const advance = (size) => fill(detail, `${bytes((bar.value += size))} of ${bytes(total)}`);
  const progress = panel(
    `Uploading ${describe(files)}`,
    bar,
    actions(
      detail,
      button("Cancel", () => controller.abort()),
    ),
  );
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal });

  const [stored, existing, failed] = [[], [], []];
  await inParallel(files, 2, async (item) => {
    const object = { bucket: place.bucket, key: place.prefix + item.path };
    try {
      if (!replace && (await exists(object, signal))) return existing.push(item);
      await put(object, item.file, { signal, advance, condition: replace ? {} : { "if-none-match": "*" } });
      stored.push(item);
    } catch (error) {
      if (!signal.aborted) (error.status === 412 ? existing : failed).push({ ...item, error });
    }
  });
  controller.abort();
  progress.remove();
  refresh();
  if (stored.length) toast(`Uploaded ${describe(stored)}`);
  if (existing.length) {
    const warning = h("p.muted", "The name is already in use. Without versioning or a history, the old content is lost.");
    offer(`Replace ${describe(existing)}?`, warning, "Replace", () => upload(place, existing, true));
  }
  if (failed.length) {
    offer(`Could not upload ${describe(failed)}`, notice(failed[0].error.message), "Retry", () =>
      upload(place, failed, replace),
    );
  }
}

/** Saves sending a body that would be refused. The condition on the write is the real guard. */
const exists = (object, signal) =>
  s3("HEAD", object, { signal }).then(
    () => true,
    () => false,
  );

const describe = (files) => (files.length === 1 ? files[0].path : count(files.length, "file"));

function panel(title, ...content) {
  return document
    .getElementById("corner")
    .appendChild(h(".panel.stack", { role: "status" }, h("strong", title), content));
}

function offer(title, content, verb, action) {
  const accept = () => {
    element.remove();
    return action();
  };
  const element = panel(
    title,
    content,
    actions(
      button("Skip", () => element.remove()),
      button(verb, accept, { style: "primary" }),
    ),
  );
}

async function put(object, file, { signal, advance, condition }) {
  const type = { "content-type": file.type || "application/octet-stream" };
  if (file.size <= PART_BYTES) {
    await s3("PUT", object, { body: file, headers: { ...type, ...condition }, signal });
    advance(file.size);
    return;
  }
  const plan = { size: file.size, partBytes: PART_BYTES, headers: type, condition, signal };
  await multipart(object, plan, async (part, start, end) => {
    const { headers } = await putPart(part, { body: file.slice(start, end), signal });
    advance(end - start);
    return headers.get("etag");
  });
}

async function putPart(part, options) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await s3("PUT", part, options);
    } catch (error) {
      if (attempt === ATTEMPTS || error.status < 500 || options.signal.aborted) throw error;
      await new Promise((resolve) => setTimeout(resolve, attempt * 1000));
    }
  }
}
