// Bucket settings that are lists: lifecycle rules, CORS rules and tags. A change rereads the document and keeps the
// other entries as they are, including elements that the forms cannot express.

import { allOf, except } from "./api.js";
import { h } from "./dom.js";
import { items } from "./format.js";
import { ask, confirm, field } from "./forms.js";
import { s3, s3Xml, xml } from "./s3.js";
import { button, card, facts, region } from "./ui.js";

const days = (label, name) => field(label, name, { type: "number", min: 1, placeholder: "Never" });
const each = (name, text) => items(text).map((item) => xml(name, item));

export const RULE_LISTS = [
  {
    title: "Lifecycle rules",
    noun: "lifecycle rule",
    none: "Objects are kept until they are deleted.",
    resource: "lifecycle",
    entry: "Rule",
    wrap: (entries) => xml("LifecycleConfiguration", entries),
    fields: () => [
      h("p", "The rule also applies to existing objects. Expired data cannot be recovered."),
      field("Name", "id", { required: true }),
      field("Prefix", "prefix", { placeholder: "All objects" }),
      days("Expire objects after (days)", "current"),
      days("Delete previous versions after (days)", "previous"),
      days("Abort incomplete uploads after (days)", "uploads"),
    ],
    build: ({ id, prefix, current, previous, uploads }) => [
      xml("ID", id),
      xml("Filter", xml("Prefix", prefix)),
      xml("Status", "Enabled"),
      current && xml("Expiration", xml("Days", current)),
      previous && xml("NoncurrentVersionExpiration", xml("NoncurrentDays", previous)),
      uploads && xml("AbortIncompleteMultipartUpload", xml("DaysAfterInitiation", uploads)),
    ],
  },
  {
    title: "CORS rules",
    noun: "CORS rule",
    none: "Scripts on other sites cannot read from this bucket.",
    resource: "cors",
    entry: "CORSRule",
    wrap: (entries) => xml("CORSConfiguration", entries),
    fields: () => [
      field("Origins", "origins", {
        required: true,
        placeholder: "https://app.example.com",
        hint: "Separate values with commas.",
      }),
      field("Methods", "methods", { required: true, value: "GET, HEAD" }),
      field("Request headers", "headers", { value: "*" }),
      field("Exposed response headers", "exposed", { value: "ETag" }),
    ],
    build: ({ origins, methods, headers, exposed }) => [
      ...each("AllowedOrigin", origins),
      ...each("AllowedMethod", methods.toUpperCase()),
      ...each("AllowedHeader", headers),
      ...each("ExposeHeader", exposed),
    ],
  },
  {
    title: "Tags",
    noun: "tag",
    none: "This bucket has no tags.",
    resource: "tagging",
    entry: "Tag",
    wrap: (entries) => xml("Tagging", xml("TagSet", entries)),
    fields: () => [field("Key", "key", { required: true }), field("Value", "value")],
    build: ({ key, value }) => [xml("Key", key), xml("Value", value)],
  },
];

export function ruleList(bucket, { title, noun, none, resource, entry, wrap, fields, build }) {
  const target = { bucket, [resource]: "" };
  const load = async () => allOf(await s3Xml("GET", target).catch(except(404)), entry);
  const save = (entries) => (entries.length ? s3Xml("PUT", target, wrap(entries)) : s3("DELETE", target));
  const submit = async (values) => save([...(await load()), xml(entry, build(values))]);
  const add = () => ask({ title: `Add a ${noun}`, content: fields(), verb: "Add", submit });
  const row = (rule) => {
    const remove = async () => save((await load()).filter((other) => !other.isEqualNode(rule)));
    return h(
      ".setting",
      describe(rule),
      button("Remove", () => confirm("Remove", `this ${noun}`, describe(rule), remove)),
    );
  };
  const render = (rules) => (rules.length ? rules.map(row) : h("p.setting.muted", none));
  return card(title, button("Add", add, { subject: noun }), region(load, render));
}

function describe(rule) {
  const words = (element) => element.localName.replace(/(?<=[a-z])[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
  const value = ({ children, textContent }) =>
    children.length
      ? [...children].map((child) => `${words(child)}: ${value(child) || "any"}`).join(", ")
      : textContent;
  return facts(
    [...Map.groupBy(rule.children, words)].map(([name, elements]) => [name, elements.map(value).join(", ")]),
  );
}
