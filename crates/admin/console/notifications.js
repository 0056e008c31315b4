// The notification rules of a bucket. A change rereads the document and keeps the other entries as they are.

import { allOf, get, textOf } from "./api.js";
import { h } from "./dom.js";
import { ask, checkbox, confirm, field } from "./forms.js";
import { s3Xml, xml } from "./s3.js";
import { actions, button, card, facts, region } from "./ui.js";

const DESTINATION = "Queue, Topic, CloudFunction";
const FILTERS = ["prefix", "suffix"];
const EVENTS = {
  "s3:ObjectCreated:*": "Objects are created",
  "s3:ObjectRemoved:*": "Objects are deleted",
  "s3:LifecycleExpiration:*": "Objects expire",
  "s3:ObjectTagging:*": "Tags change",
};

const eventsOf = (rule) => allOf(rule, "Event").map((event) => event.textContent);

function filterOf(rule, name) {
  const found = allOf(rule, "FilterRule").find((filter) => textOf(filter, "Name")?.toLowerCase() === name);
  return textOf(found, "Value");
}

export function notificationRules(bucket) {
  const resource = { bucket, notification: "" };
  const load = async () => [...(await s3Xml("GET", resource)).children];
  const change = async (edit) => s3Xml("PUT", resource, xml("NotificationConfiguration", edit(await load())));
  const add = () => editRule(null, (added) => change((rules) => [...rules, added]));
  const render = (entries) => {
    const rules = entries.filter((entry) => entry.querySelector(DESTINATION));
    if (!rules.length) return h("p.setting.muted", "Changes to objects are not sent to any target.");
    return rules.map((rule) => row(rule, (...successor) => change((all) => replaced(all, rule, successor))));
  };
  return card("Notification rules", button("Add", add, { subject: "notification rule" }), region(load, render));
}

function replaced(rules, rule, successors) {
  const index = rules.findIndex((other) => other.isEqualNode(rule));
  if (index < 0) throw new Error("The rule has changed since it was loaded. Close this dialog and try again.");
  return rules.toSpliced(index, 1, ...successors);
}

/** `replace` stores its argument in place of the rule, or removes the rule if there is none. */
function row(rule, replace) {
  const subject = `notification rule ${textOf(rule, "Id") ?? ""}`.trim();
  const remove = () => confirm("Remove", "this notification rule", describe(rule), () => replace());
  return h(
    ".setting",
    describe(rule),
    actions(
      button("Remove", remove, { subject }),
      button("Edit", () => editRule(rule, replace), { subject }),
    ),
  );
}

function describe(rule) {
  return facts([
    ["Name", textOf(rule, "Id")],
    ["Target", textOf(rule, DESTINATION)],
    ["Events", eventsOf(rule).join(", ")],
    ["Prefix", filterOf(rule, "prefix")],
    ["Suffix", filterOf(rule, "suffix")],
  ]);
}

async function editRule(rule, save) {
  // The list only supplies suggestions, and needs a permission of its own.
  const { targets } = await get("/targets").catch(() => ({ targets: [] }));
  const arns = targets.filter(({ kind }) => !["missing", "s3"].includes(kind)).map(({ arn }) => arn);
  const chosen = rule ? eventsOf(rule) : ["s3:ObjectCreated:*"];
  const events = [...new Set([...Object.keys(EVENTS), ...chosen])];
  const arn = textOf(rule, DESTINATION) ?? (arns.length === 1 ? arns[0] : null);
  const content = [
    field("Target ARN", "arn", { required: true, list: "target-arns", value: arn, hint: "See the Targets page." }),
    h(
      "datalist",
      { id: "target-arns" },
      arns.map((value) => h("option", { value })),
    ),
    events.map((event) => checkbox(EVENTS[event] ?? event, event, { checked: chosen.includes(event) })),
    field("Prefix", "prefix", { value: filterOf(rule, "prefix"), placeholder: "All objects" }),
    field("Suffix", "suffix", { value: filterOf(rule, "suffix"), placeholder: "All objects" }),
    h("p.muted", "With an arn:aws target, filters are URL-encoded: write %2B for + and %25 for %."),
    field("Name", "id", { value: textOf(rule, "Id"), placeholder: "Generated" }),
  ];
  const submit = async (values) => {
    const checked = events.filter((event) => event in values);
    if (!checked.length) throw new Error("Choose at least one kind of event.");
    await save(build(rule, values, checked));
  };
  ask({ title: `${rule ? "Edit the" : "Add a"} notification rule`, content, verb: rule ? "Save" : "Add", submit });
}

/** A topic or function rule keeps its element names. */
function build(previous, values, events) {
  const filters = FILTERS.filter((name) => values[name]).map((name) =>
    xml("FilterRule", xml("Name", name), xml("Value", values[name])),
  );
  return xml(
    previous?.localName ?? "QueueConfiguration",
    values.id && xml("Id", values.id),
    xml(previous?.querySelector(DESTINATION).localName ?? "Queue", values.arn.trim()),
    events.map((event) => xml("Event", event)),
    filters.length > 0 && xml("Filter", xml("S3Key", filters)),
  );
}
