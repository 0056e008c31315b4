// Accounts with their quotas, rate limits and usage. A tenant sees only its own.

import { showSecret } from "./access.js";
import { except, get, me, post } from "./api.js";
import { h } from "./dom.js";
import { bytes, date } from "./format.js";
import { ask, confirm, field, show } from "./forms.js";
import {
  actions,
  badge,
  card,
  createButton,
  empty,
  heading,
  listCard,
  nameButton,
  refresh,
  region,
  rowButton,
  table,
} from "./ui.js";

const NUMBER = { label: "Limit", factor: 1, format: (number) => number.toLocaleString() };
const MIB = { label: "Limit in MiB", factor: 1024 ** 2, format: bytes };
const GIB = { label: "Limit in GiB", factor: 1024 ** 3, format: bytes };
const QUOTAS = [
  ["stored_bytes", "Stored data", GIB],
  ["objects", "Objects", NUMBER],
  ["buckets", "Buckets", NUMBER],
  ["setting_bytes", "Bucket settings", MIB],
  ["identity_bytes", "Users, keys and policies", MIB],
];
const RATES = [
  ["requests_per_second", "Requests per second", NUMBER],
  ["upload_bytes_per_second", "Upload per second", MIB],
  ["download_bytes_per_second", "Download per second", MIB],
];

export function accountsPage() {
  const load = async () => (await get("/accounts").catch(except(403))) ?? get("/accounts/quota");
  const render = (reply) => (reply.accounts ? accountCard(reply.accounts) : limitCard("Quota", QUOTAS, reply));
  return [heading("Accounts and usage", `You are signed in to account ${me.account}`), region(load, render), usage()];
}

function accountCard(accounts) {
  const row = ({ id: account, name, disabled, created_ms }) => {
    const toggle = () => post("/accounts/update", { account, disabled: !disabled });
    const disable = () => confirm("Disable", name, "All of its keys stop working immediately.", toggle);
    const remove = () =>
      confirm("Delete", name, "The account must be empty.", () => post("/accounts/delete", { account }));
    const controls = actions(
      disabled ? rowButton("Enable", name, () => toggle().then(refresh)) : rowButton("Disable", name, disable),
      rowButton("Delete", name, remove),
    );
    return [
      nameButton("account", name, () => showAccount(account, name)),
      h("small.mono", account),
      disabled ? badge("disabled") : badge("active", "good"),
      date(created_ms),
      account !== me.account && controls,
    ];
  };
  const list = table(["Name", "ID", "State", "Created", ""], accounts.map(row));
  return card("Accounts", createButton("Create account", create), list);
}

function create() {
  const submit = async ({ name }) => {
    const key = await post("/accounts/create", { name });
    return () => showSecret(`Root key of ${name}`, key);
  };
  ask({ title: "Create an account", content: field("Name", "name", { required: true }), verb: "Create", submit });
}

function showAccount(account, title) {
  const setQuota = (name, limit) => post("/accounts/set-quota", { account, limits: { [name]: limit } });
  const setRate = (name, limit) => post("/accounts/update", { account, limits: { [name]: limit ?? 0 } });
  const quota = region(
    () => get("/accounts/quota", { account }),
    (current) => limitCard("Quota", QUOTAS, current, setQuota),
  );
  const rates = region(
    async () => (await get("/accounts")).accounts.find(({ id }) => id === account),
    (current) => limitCard("Rate limits", RATES, current, setRate),
  );
  show(title, [quota, rates], "drawer");
}

/** Without `save` the limits are read-only. */
function limitCard(caption, kinds, { limits, used }, save) {
  const row = ([name, title, { label, factor, format }]) => {
    const limit = limits[name];
    const input = {
      type: "number",
      min: 0,
      step: "any",
      value: limit && limit / factor,
      hint: "Leave empty for none.",
    };
    const submit = ({ value }) => save(name, value ? Math.ceil(value * factor) : null);
    const edit = () => ask({ title, content: field(label, "value", input), submit });
    const state = limit === null ? badge("No limit") : badge(format(limit), "accent");
    return [
      h("", h("h3", title), used && h("small", `${format(used[name])} in use`)),
      actions(state, save && rowButton("Edit", title.toLowerCase(), edit)),
    ];
  };
  return listCard(caption, null, kinds.map(row));
}

function usage() {
  const today = new Date().toISOString().slice(0, 10);
  const day = (label, value) => h("input", { type: "date", value, "aria-label": label, onchange: () => list.update() });
  const [from, to] = [day("First day", `${today.slice(0, 8)}01`), day("Last day", today)];
  const row = (one) => [
    one.account || one.account_id,
    ...[one.stored_bytes, one.uploaded_bytes, one.downloaded_bytes].map(bytes),
    ...[one.reads, one.writes, one.throttled].map(NUMBER.format),
  ];
  const render = ({ rows }) =>
    rows.length
      ? table(["Account", "Peak stored", "Uploaded", "Downloaded", "Reads", "Writes", "Throttled"], rows.map(row))
      : empty("account", "No usage in this period", "Days are counted in UTC.");
  const list = region(() => get("/usage", { from: from.value || null, to: to.value || null }), render, { live: true });
  return card("Usage", [from, to], list);
}
