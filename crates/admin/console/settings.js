// The settings of a bucket. Each loads separately, so a key that may read only some of them still sees those.

import { allOf, except, me, post, textOf } from "./api.js";
import { RETENTION_MODES } from "./attributes.js";
import { bucketHeading, setVersioning, usageByName } from "./buckets.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { ask, checkbox, choice, confirm, editor, field } from "./forms.js";
import { notificationRules } from "./notifications.js";
import { publicSwitch } from "./public.js";
import { replicationCard } from "./replication.js";
import { RULE_LISTS, ruleList } from "./rules.js";
import { s3, s3Xml, xml } from "./s3.js";
import { actions, badge, button, card, link, region } from "./ui.js";

const GIB = 1024 ** 3;
const BLOCKS = {
  BlockPublicPolicy: "Reject new public policies",
  RestrictPublicBuckets: "Ignore an existing public policy",
  BlockPublicAcls: "Reject new public ACLs",
  IgnorePublicAcls: "Ignore existing public ACLs",
};

// A setting has `load(bucket)`, `summary(current)`, `fields(current, bucket)` and `save(bucket, values, current)`.
// With `remove(bucket)` it can also be deleted.

/** Loads, saves and removes the XML document of an S3 subresource. */
function subresource(name, build) {
  return {
    load: (bucket) => s3Xml("GET", { bucket, [name]: "" }).catch(except(404)),
    save: (bucket, values, current) => s3Xml("PUT", { bucket, [name]: "" }, build(values, current)),
    remove: (bucket) => s3("DELETE", { bucket, [name]: "" }),
  };
}

const VERSIONING = {
  title: "Versioning",
  help: "Keeps previous versions when objects are overwritten or deleted.",
  load: async (bucket) => textOf(await s3Xml("GET", { bucket, versioning: "" }), "Status"),
  summary: (status) => status,
  fields: (status) =>
    choice(
      "State",
      "status",
      [
        ["Enabled", "Enabled"],
        ["Suspended", "Suspended"],
      ],
      status,
    ),
  save: (bucket, { status }) => setVersioning(bucket, status),
};

const LOCK = {
  title: "Object lock",
  help: "Protects versions from deletion. It needs versioning and cannot be turned off.",
  ...subresource("object-lock", ({ mode, period, unit }) => {
    const rule = mode && xml("Rule", xml("DefaultRetention", xml("Mode", mode), xml(unit, period)));
    return xml("ObjectLockConfiguration", xml("ObjectLockEnabled", "Enabled"), rule);
  }),
  remove: null,
  summary: (root) => {
    const period = root.querySelector("Days, Years");
    return period ? `${textOf(root, "Mode")}, ${period.textContent} ${period.localName}`.toLowerCase() : "Enabled";
  },
  fields: (root) => [
    choice("Default retention", "mode", RETENTION_MODES, textOf(root, "Mode")),
    field("Period", "period", { type: "number", min: 1, value: textOf(root, "Days, Years") ?? 30 }),
    choice(
      "Unit",
      "unit",
      [
        ["Days", "Days"],
        ["Years", "Years"],
      ],
      root?.querySelector("Years")?.localName,
    ),
  ],
};

const ENCRYPTION = {
  title: "Default encryption",
  help: "Encrypts new objects. Existing objects do not change.",
  ...subresource("encryption", ({ key }, root) => {
    const method = [xml("SSEAlgorithm", key ? "aws:kms" : "AES256"), key && xml("KMSMasterKeyID", key)];
    const kept = allOf(root?.cloneNode(true), "Rule > :not(ApplyServerSideEncryptionByDefault)");
    return xml(
      "ServerSideEncryptionConfiguration",
      xml("Rule", xml("ApplyServerSideEncryptionByDefault", method), kept),
    );
  }),
  summary: (root) => textOf(root, "KMSMasterKeyID") ?? textOf(root, "SSEAlgorithm"),
  fields: (root) => field("KMS key", "key", { value: textOf(root, "KMSMasterKeyID"), hint: "Leave empty for SSE-S3." }),
};

const POLICY = {
  title: "Bucket policy",
  help: "Grants or denies access for users, other accounts and anonymous clients.",
  ...subresource("policy", ({ policy }) => policy),
  load: (bucket) => s3("GET", { bucket, policy: "" }).then((response) => response.text(), except(404)),
  summary: () => "Custom",
  fields: (text, bucket) => {
    const Principal = { AWS: `arn:aws:iam::${me.account}:root` };
    const Statement = [{ Effect: "Allow", Principal, Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/*` }];
    return editor("Document", "policy", text ?? JSON.stringify({ Version: "2012-10-17", Statement }, null, 2));
  },
};

const PUBLIC_ACCESS = {
  title: "Public access block",
  help: "Overrides policies and ACLs that would make objects public.",
  ...subresource("publicAccessBlock", (values) =>
    xml(
      "PublicAccessBlockConfiguration",
      Object.keys(BLOCKS).map((name) => xml(name, String(name in values))),
    ),
  ),
  summary: (root) => `${Object.keys(BLOCKS).filter((name) => textOf(root, name) === "true").length} of 4 on`,
  fields: (root) =>
    Object.entries(BLOCKS).map(([name, label]) =>
      checkbox(label, name, { checked: !root || textOf(root, name) === "true" }),
    ),
};

const WEBSITE = {
  title: "Static website",
  help: "Serves publicly readable objects on the website endpoint.",
  ...subresource("website", ({ index, error }, root) => {
    const documents = [xml("IndexDocument", xml("Suffix", index)), error && xml("ErrorDocument", xml("Key", error))];
    return xml("WebsiteConfiguration", documents, allOf(root?.cloneNode(true), "RoutingRules"));
  }),
  summary: (root) => textOf(root, "Suffix") ?? `Redirects to ${textOf(root, "HostName")}`,
  fields: (root) => [
    field("Index document", "index", { required: true, value: textOf(root, "Suffix") ?? "index.html" }),
    field("Error document", "error", { value: textOf(root, "ErrorDocument > Key") }),
  ],
};

const loadUsage = async (bucket) =>
  (await usageByName()).get(bucket) ?? Promise.reject(new Error("Usage is unavailable."));

const QUOTA = {
  title: "Quota",
  help: "Rejects uploads beyond this size. Existing objects are kept.",
  load: loadUsage,
  summary: (usage) => usage.quota_bytes !== null && `${bytes(usage.bytes)} of ${bytes(usage.quota_bytes)}`,
  fields: ({ quota_bytes: limit }) =>
    field("Size in GiB", "size", {
      type: "number",
      min: 0,
      step: "any",
      value: limit && limit / GIB,
      hint: "Leave empty for no quota.",
    }),
  save: (bucket, { size }) => post("/buckets/quota", { bucket, quota_bytes: size ? Math.round(size * GIB) : null }),
};

const PROFILE = {
  title: "Erasure coding",
  help: "Data and parity shards. A change re-encodes existing objects in the background.",
  load: loadUsage,
  summary: ({ profile }) => profile ?? "Cluster default",
  fields: ({ profile }) => [
    field("Profile", "profile", { value: profile, placeholder: "4+2", hint: "Leave empty for the cluster's default." }),
    checkbox("Accept lower fault tolerance", "accept"),
  ],
  save: (bucket, { profile, accept }) =>
    post("/buckets/profile", { bucket, profile: profile || null, accept: Boolean(accept) }),
};

export function settingsPage({ bucket }) {
  const rows = (...settings) => settings.map((setting) => settingRow(bucket, setting));
  const remove = () =>
    confirm(
      "Delete",
      bucket,
      "The bucket must be empty. Its settings are lost, and anyone can reuse its name.",
      async () => {
        await s3("DELETE", { bucket });
        location.hash = link("buckets");
      },
    );
  return [
    bucketHeading(bucket, "Settings", button("Delete bucket", remove)),
    card("Data protection", null, rows(VERSIONING, LOCK, ENCRYPTION)),
    card("Access", null, publicSwitch(bucket), rows(POLICY, PUBLIC_ACCESS, WEBSITE)),
    me.can_view_cluster && card("Capacity", null, rows(QUOTA, PROFILE)),
    RULE_LISTS.map((kind) => ruleList(bucket, kind)),
    notificationRules(bucket),
    replicationCard(bucket),
  ];
}

function settingRow(bucket, { title, help, load, summary, fields, save, remove }) {
  const subject = title.toLowerCase();
  const render = (current) => {
    const submit = (values) => save(bucket, values, current);
    const edit = () =>
      ask({ title, content: [h("p.muted", help), fields(current, bucket)], submit, done: `${title} saved` });
    const clear = () =>
      confirm("Remove", `the ${subject}`, `It stops applying to ${bucket} immediately.`, () => remove(bucket));
    const value = current && summary(current);
    return actions(
      value ? badge(value, "accent") : badge("Off"),
      current && remove && button("Remove", clear, { subject }),
      button("Edit", edit, { subject }),
    );
  };
  return h(
    ".setting",
    h("", h("h3", title), h("p.muted", help)),
    region(() => load(bucket), render),
  );
}
