// The tags, retention and legal hold of an object version.

import { allOf, except, textOf } from "./api.js";
import { h } from "./dom.js";
import { date, localTime, sentence } from "./format.js";
import { ask, checkbox, choice, confirm, field } from "./forms.js";
import { s3Xml, xml } from "./s3.js";
import { actions, badge, button, card, listCard, region, rowButton } from "./ui.js";

export const RETENTION_MODES = [
  ["", "None"],
  ["GOVERNANCE", "Governance: privileged users can delete"],
  ["COMPLIANCE", "Compliance: nobody can delete"],
];

/** A list of [key, value]. */
export async function readTags(object) {
  const root = await s3Xml("GET", { ...object, tagging: "" });
  return allOf(root, "Tag").map((tag) => [textOf(tag, "Key"), textOf(tag, "Value")]);
}

export function tagCard(object) {
  // S3 replaces all tags at once, so they are read again to keep recent changes by others.
  const replace = async (old, ...added) => {
    const tags = [...(await readTags(object)).filter(([key]) => key !== old), ...added];
    const elements = tags.map(([key, value]) => xml("Tag", xml("Key", key), xml("Value", value)));
    await s3Xml("PUT", { ...object, tagging: "" }, xml("Tagging", xml("TagSet", elements)));
  };
  const edit = (key, value) =>
    ask({
      title: key ? "Edit the tag" : "Add a tag",
      content: [field("Key", "key", { required: true, value: key }), field("Value", "value", { value })],
      submit: (tag) => replace(key, [tag.key, tag.value]),
    });
  const row = ([key, value]) => [
    h("p", h("strong", key), value && ` = ${value}`),
    actions(
      rowButton("Edit", key, () => edit(key, value)),
      rowButton("Remove", key, () =>
        confirm("Remove", `the tag ${key}`, "Policies and lifecycle rules may depend on it.", () => replace(key)),
      ),
    ),
  ];
  const add = button("Add tag", () => edit());
  return region(
    () => readTags(object).catch(except(403)),
    (tags) => tags && listCard("Tags", add, tags.map(row), "The object has no tags."),
  );
}

/** Shows only the settings that the key may read. A bucket without object lock answers with status 400. */
export function lockCard(object) {
  const row = (name, title, render) =>
    s3Xml("GET", { ...object, [name]: "" })
      .catch(except(404))
      .then((root) => h(".setting", h("h3", title), render(object, root)), except(400, 403));
  return region(
    () => Promise.all([row("retention", "Retention", retention), row("legal-hold", "Legal hold", legalHold)]),
    (rows) => rows.some(Boolean) && card("Object lock", null, rows),
  );
}

function retention(object, root) {
  const [mode, until] = [textOf(root, "Mode"), textOf(root, "RetainUntilDate")];
  const shown = until && localTime(new Date(until));
  const submit = async (values) => {
    if (values.mode && !values.until) throw new Error("Enter the date on which the retention ends.");
    // The field drops the seconds, which would shorten an unchanged retention.
    const end = values.until === shown ? until : new Date(values.until).toJSON();
    const rule = values.mode && [xml("Mode", values.mode), xml("RetainUntilDate", end)];
    const headers = values.bypass && { "x-amz-bypass-governance-retention": "true" };
    await s3Xml("PUT", { ...object, retention: "" }, xml("Retention", rule), headers);
  };
  const edit = () => {
    const content = [
      h("p.muted", "Nobody can shorten or remove a retention in compliance mode, not even the root key."),
      choice("Mode", "mode", RETENTION_MODES, mode ?? "GOVERNANCE"),
      field("Retain until", "until", { type: "datetime-local", value: shown }),
      mode === "GOVERNANCE" && checkbox("Bypass governance to shorten or remove the retention", "bypass"),
    ];
    ask({ title: "Retention", content, submit });
  };
  const state = mode ? badge(`${sentence(mode.toLowerCase())} until ${date(until)}`, "accent") : badge("None");
  return actions(state, rowButton("Edit", "retention", edit));
}

function legalHold(object, root) {
  const isOn = textOf(root, "Status") === "ON";
  const verb = isOn ? "Release" : "Place";
  const change = () =>
    confirm(verb, "the legal hold", "While the hold is on, nobody can delete this version.", () =>
      s3Xml("PUT", { ...object, "legal-hold": "" }, xml("LegalHold", xml("Status", isOn ? "OFF" : "ON"))),
    );
  return actions(isOn ? badge("On", "accent") : badge("Off"), rowButton(verb, "legal hold", change));
}
