// The users, access keys and policies of the caller's account.

import { except, get, me, post } from "./api.js";
import { h, icon } from "./dom.js";
import { date, items } from "./format.js";
import { ask, checkbox, choice, confirm, copyable, editor, field, show } from "./forms.js";
import { s3Endpoint } from "./s3.js";
import {
  actions,
  badge,
  button,
  card,
  createButton,
  empty,
  facts,
  heading,
  listCard,
  nameButton,
  notice,
  refresh,
  region,
  rowButton,
  table,
} from "./ui.js";

const DAY_MS = 86_400_000;
const LIFETIMES = [
  ["", "Never"],
  [1, "In 1 day"],
  [30, "In 30 days"],
  [90, "In 90 days"],
  [365, "In 1 year"],
];
const EXAMPLE_POLICY = {
  Version: "2012-10-17",
  Statement: [
    {
      Effect: "Allow",
      Action: ["s3:ListBucket", "s3:GetObject"],
      Resource: ["arn:aws:s3:::example", "arn:aws:s3:::example/*"],
    },
  ],
};

const policyOptions = async () =>
  (await get("/policies").catch(except(403)))?.policies.map(({ arn, name }) => [arn, name]) ?? [];

/** `kind` is "user" or "group". `consequence` describes a deletion. */
export function principalTable(kind, principals, open, consequence) {
  const remove = (name) => confirm("Delete", name, consequence, () => post(`/${kind}s/delete`, { name }));
  const row = ({ name, arn, created_ms, disabled }) => [
    [nameButton(kind, name, () => open(name)), disabled && badge("disabled")],
    h("small.mono", arn),
    date(created_ms),
    actions(rowButton("Delete", name, () => remove(name))),
  ];
  return table(["Name", "ARN", "Created", ""], principals.map(row));
}

export function usersPage() {
  const consequence = "The user's keys stop working immediately, and its inline policies are deleted.";
  const render = ({ users }) =>
    users.length
      ? principalTable("user", users, showUser, consequence)
      : empty("user", "No users yet", "Give each person and application its own user.");
  return [
    heading("Users", `People and applications in account ${me.account}`, createButton("Create user", createUser)),
    h(
      ".card",
      region(() => get("/users"), render),
    ),
  ];
}

async function createUser() {
  const content = [
    field("Name", "name", { required: true }),
    choice("Policy", "policy", [["", "None"], ...(await policyOptions())]),
  ];
  const submit = async ({ name, policy }) => {
    await post("/users/create", { name, policies: policy ? [policy] : [] });
    return () => showUser(name);
  };
  ask({ title: "Create a user", content, verb: "Create", submit });
}

/** The policies of a user or group. */
export function policyCard(kind, holder, { policies, inline_policies }) {
  const attach = async () =>
    ask({
      title: `Attach a policy to ${holder}`,
      content: choice("Policy", "policy", await policyOptions()),
      verb: "Attach",
      submit: ({ policy }) => post("/policies/attach", { [kind]: holder, policy }),
    });
  const attached = ({ name, arn }) => {
    const detach = () =>
      confirm("Detach", name, `It stops applying to ${holder} immediately.`, () =>
        post("/policies/detach", { [kind]: holder, policy: arn }),
      );
    return [h("span.name", icon("policy"), name), rowButton("Detach", name, detach)];
  };
  const inline = ([name, text]) => [nameButton("policy", name, () => showDocument(name, text)), badge("inline")];
  const rows = [...policies.map(attached), ...Object.entries(inline_policies).map(inline)];
  return listCard("Policies", button("Attach policy", attach), rows, "No policy is attached.");
}

function showUser(user) {
  const render = (details) => [
    facts([
      ["ARN", details.arn],
      ["Groups", details.groups.join(", ") || "None"],
    ]),
    policyCard("user", user, details),
  ];
  const keys = region(() => get("/keys", { user }), keyTable);
  const create = () => createKey(`Create a key for ${user}`, null, () => ({ user }));
  show(
    user,
    [region(() => get("/users/get", { name: user }), render), card("Access keys", button("Create key", create), keys)],
    "drawer",
  );
}

export function keysPage() {
  const ownName = me.arn.includes(":user/") ? me.arn.split("/").at(-1) : null;
  const load = async () => (await get("/keys").catch(except(403))) ?? get("/keys", { user: ownName });
  const forUser = () => {
    const content = field("User", "user", {
      required: true,
      value: ownName,
      hint: "The key has this user's permissions.",
    });
    createKey("Create a key for a user", content, ({ user }) => ({ user }));
  };
  const forBuckets = () => {
    const content = [
      field("Application", "user", { required: true, hint: "A new user with this name is created for the key." }),
      field("Buckets", "buckets", { required: true, pattern: ".*[^, ].*", hint: "Separate names with commas." }),
      checkbox("Read and list", "read", { checked: true }),
      checkbox("Write and delete", "write"),
    ];
    createKey("Create a key for buckets", content, (values) => ({
      user: values.user,
      buckets: items(values.buckets),
      read: "read" in values,
      write: "write" in values,
    }));
  };
  return [
    heading(
      "Access keys",
      "Credentials for S3 clients, the CLI and this console",
      button("Key for a user", forUser),
      createButton("Key for buckets", forBuckets),
    ),
    h(".card", region(load, keyTable)),
  ];
}

function keyTable({ keys }) {
  if (!keys.length) return empty("key", "No access keys yet", "Create a key to connect a client.");
  const row = ({ access_key, user, active, expired, expires_ms, last_used_ms }) => {
    const revoke = (verb, submit) =>
      rowButton(verb, access_key, () =>
        confirm(verb, access_key, "Clients and share links that use this key stop working immediately.", submit),
      );
    const toggle = () => post("/keys/update", { access_key, active: !active });
    return [
      [h(".mono", access_key), h("small", user ?? "Account root")],
      expired ? badge("expired", "warn") : badge(active ? "active" : "disabled", active ? "good" : "plain"),
      date(last_used_ms),
      expires_ms ? date(expires_ms) : "Never",
      actions(
        active ? revoke("Disable", toggle) : rowButton("Enable", access_key, () => toggle().then(refresh)),
        revoke("Delete", () => post("/keys/delete", { access_key })),
      ),
    ];
  };
  return table(["Access key", "State", "Last used", "Expires", ""], keys.map(row));
}

function createKey(title, fields, scope) {
  const submit = async (values) => {
    const expires_ms = values.days ? Date.now() + values.days * DAY_MS : null;
    const key = await post("/keys/create", { ...scope(values), expires_ms });
    return () => showSecret("Key created", key);
  };
  ask({ title, content: [fields, choice("Expires", "days", LIFETIMES)], verb: "Create", submit });
}

export function showSecret(title, { access_key, secret_key, missing_buckets = [] }) {
  show(title, [
    notice("Copy the secret key now. It cannot be shown again.", "warn"),
    copyable("Access key", access_key),
    copyable("Secret key", secret_key),
    me.s3
      ? [copyable("S3 endpoint", s3Endpoint()), copyable("Region", me.s3.region)]
      : h("p.muted", "This node does not serve S3. Use the address of a gateway node as the endpoint."),
    missing_buckets.length > 0 && h("p.muted", `These buckets do not exist yet: ${missing_buckets.join(", ")}.`),
  ]);
}

export function policiesPage() {
  const row = ({ name, arn, built_in }) => {
    const open = async () =>
      (built_in ? showDocument : editPolicy)(name, (await get("/policies/get", { name: arn })).document);
    const remove = () =>
      confirm("Delete", name, "The policy must not be attached. This cannot be undone.", () =>
        post("/policies/delete", { name }),
      );
    const kind = built_in ? badge("built-in") : badge("custom", "accent");
    return [
      nameButton("policy", name, open),
      kind,
      h("small.mono", arn),
      actions(!built_in && rowButton("Delete", name, remove)),
    ];
  };
  const create = () => editPolicy(null, JSON.stringify(EXAMPLE_POLICY, null, 2));
  return [
    heading("Policies", "Permissions in the AWS policy language", createButton("Create policy", create)),
    h(
      ".card",
      region(
        () => get("/policies"),
        ({ policies }) => table(["Name", "Type", "ARN", ""], policies.map(row)),
      ),
    ),
  ];
}

function showDocument(name, text) {
  show(name, h(".preview", h("pre", { tabindex: 0 }, JSON.stringify(JSON.parse(text), null, 2))));
}

function editPolicy(name, text) {
  const submit = async (values) => {
    const isTaken =
      !name && (await policyOptions()).some(([, other]) => other.toLowerCase() === values.name.toLowerCase());
    if (isTaken) throw new Error("A policy with this name already exists.");
    const { warnings } = await post("/policies/check", { document: values.document });
    await post("/policies/put", { name, ...values });
    const notices = warnings.map((warning) => notice(warning, "warn"));
    return notices.length > 0 && (() => show("Saved with warnings", notices));
  };
  const content = [!name && field("Name", "name", { required: true }), editor("Document", "document", text)];
  ask({ title: name ?? "Create a policy", content, submit, done: "Policy saved" });
}
