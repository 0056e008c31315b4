// The webhooks, brokers and S3 stores that receive notifications or replicas, and their backlogs.

import { get, me, post } from "./api.js";
import { h } from "./dom.js";
import { count, date, duration, NONE } from "./format.js";
import { ask, checkbox, confirm, copyable, editor, field, show } from "./forms.js";
import {
  actions,
  badge,
  button,
  createButton,
  empty,
  heading,
  listCard,
  nameButton,
  notice,
  refresh,
  region,
  rowButton,
  table,
  toast,
} from "./ui.js";

const BUCKETS_SHOWN = 3;
const MIB = 1024 ** 2;
/** The other site of a pair. Only `ashlar site` manages this target. */
const SITE = "@site";

/** Naming an account needs a further permission, so the caller's own is left out. */
function selector({ arn, name }) {
  const account = arn.split(":")[4];
  return { name, account: account === me.account ? null : account };
}

const label = (target) => (selector(target).account ? `${target.account}/${target.name}` : target.name);

const given = (values) => Object.fromEntries(Object.entries(values).filter(([, value]) => value));

export function targetsPage() {
  const load = () => get(me.can_view_cluster ? "/targets/all" : "/targets");
  const controls = [button("Add S3 store", addStore), createButton("Add target", add)];
  return [
    heading("Targets", "Webhooks, brokers and S3 stores that receive notifications or replicas", controls),
    region(load, render, { live: true }),
  ];
}

function render({ targets, is_complete }) {
  const errors = targets.filter(({ backlog }) => backlog.last_error).map(errorRow);
  return [
    !is_complete && notice("A metadata node did not respond in time, so backlogs may be larger than shown.", "warn"),
    h(
      ".card.targets",
      targets.length
        ? table(["Name", "Endpoint", "Buckets", "Backlog", "Lag", "Lost", "State", ""], targets.map(row))
        : empty("bell", "No targets yet", "Add a target, then add a rule in a bucket's settings."),
    ),
    errors.length > 0 && listCard("Last errors", null, errors),
  ];
}

function row(target) {
  const { arn, kind, endpoint, topic, backlog } = target;
  const name = label(target);
  const isSite = target.name === SITE;
  const details = isSite ? ["the other site"] : [kind, topic, target.is_operator_target && "added by an operator"];
  return [
    nameButton("bell", name, () => show(name, copyable("ARN", arn))),
    [endpoint || NONE, h("small", details.filter(Boolean).join(" · "))],
    buckets(backlog.buckets),
    backlog.events.toLocaleString(),
    backlog.events ? duration(Math.floor(backlog.lag_ms / 1000)) : NONE,
    lost(backlog),
    state(target),
    kind !== "missing" &&
      !isSite &&
      actions(
        backlog.refused_events > 0 && rowButton("Refused", name, () => showRefused(target)),
        rowButton("Test", name, () => test(target)),
        rowButton("Remove", name, () => remove(target)),
      ),
  ];
}

function buckets(names) {
  const more = names.length - BUCKETS_SHOWN;
  return [names.slice(0, BUCKETS_SHOWN).join(", ") || NONE, more > 0 && h("small", `and ${more} more`)];
}

function lost({ lost_events, last_loss_ms }) {
  if (!last_loss_ms) return lost_events.toLocaleString();
  return [badge(lost_events ? lost_events.toLocaleString() : "unknown", "bad"), h("small", date(last_loss_ms))];
}

function state({ kind, backlog }) {
  if (kind === "missing") return badge("removed", "warn");
  if (backlog.is_failing) return badge("failing", "bad");
  return backlog.buckets.length ? badge("ok", "good") : badge("unused");
}

function errorRow(target) {
  const { last_error, last_error_ms } = target.backlog;
  return h("", h("h3", label(target), " ", h("small", date(last_error_ms))), h("p.muted", last_error));
}

function certificateFields() {
  const optional = { rows: 3, required: false };
  return [
    editor("Certificate authorities (PEM)", "ca_pem", "", optional),
    editor("Client certificate (PEM)", "client_cert_pem", "", optional),
    editor("Client key (PEM)", "client_key_pem", "", { ...optional, autocomplete: "off" }),
  ];
}

function add() {
  const secret = { type: "password", autocomplete: "new-password" };
  const content = [
    field("Name", "name", { required: true, maxlength: 64 }),
    field("URL", "url", {
      required: true,
      placeholder: "https://example.com/events",
      hint: "The scheme selects the kind: http(s), kafka(s), nats(s), amqp(s), redis(s) or postgres.",
    }),
    field("Topic", "topic", { hint: "For a broker: the topic, subject, routing key, stream or table." }),
    field("Password or token", "password", secret),
    h(
      "details",
      h("summary", "More options"),
      h(
        ".stack",
        field("Signing secret", "signing_secret", { ...secret, hint: "For a webhook. By default it is generated." }),
        ...certificateFields(),
      ),
    ),
    checkbox("Replace an existing target, and keep its rules and backlog", "replace"),
  ];
  const submit = async (values) => {
    const request = { ...given(values), url: values.url.trim(), replace: "replace" in values };
    const added = await post("/targets/add", request);
    return () => showAdded(values.name, added);
  };
  ask({ title: "Add a target", content, verb: "Add", submit });
}

function addStore() {
  const content = [
    field("Name", "name", { required: true, maxlength: 64 }),
    field("URL", "url", { required: true, placeholder: "https://s3.example.com" }),
    field("Access key", "access_key", { required: true, autocomplete: "off" }),
    field("Secret key", "password", { required: true, type: "password", autocomplete: "new-password" }),
    h(
      "details",
      h("summary", "More options"),
      h(
        ".stack",
        field("Region", "region", { placeholder: "us-east-1" }),
        field("Bandwidth in MiB/s", "bandwidth", { type: "number", min: 0, step: "any", placeholder: "Unlimited" }),
        ...certificateFields(),
      ),
    ),
    checkbox("Replace an existing target, and keep its rules and backlog", "replace"),
  ];
  const submit = ({ bandwidth, replace, url, ...values }) =>
    post("/targets/add", {
      ...given(values),
      url: url.trim(),
      bandwidth_bytes_per_second: bandwidth ? Math.round(bandwidth * MIB) : null,
      replace: Boolean(replace),
    });
  const done = "Test the store, then add a replication rule in a bucket's settings";
  ask({ title: "Add an S3 store", content, verb: "Add", submit, done });
}

function showAdded(name, { arn, signing_secret }) {
  show(`Target ${name}`, [
    signing_secret && notice("Copy the signing secret now. It cannot be shown again.", "warn"),
    copyable("ARN", arn),
    signing_secret && copyable("Signing secret", signing_secret),
    h("p.muted", "Test the target, then add a notification rule in a bucket's settings."),
  ]);
}

async function test(target) {
  await post("/targets/test", selector(target)).finally(refresh);
  toast(`${label(target)} acknowledged the test`);
}

async function showRefused(target) {
  const selection = given(selector(target));
  const { events, count: total, is_complete } = await get("/targets/refused", selection);
  const rows = events.map((one) => [`${one.bucket}/${one.key}`, one.event, date(one.time_ms), one.error ?? "Waiting"]);
  const run = async (verb) => {
    await post(`/targets/refused/${verb}`, selection).finally(refresh);
    dialog.close();
  };
  const consequence = "The target will never receive them. The waiting events are then sent.";
  const dialog = show(`Refused by ${label(target)}`, [
    !is_complete && notice("A metadata node did not respond in time, so there may be more.", "warn"),
    h("p.muted", `Showing ${events.length.toLocaleString()} of ${count(total, "event")}.`),
    actions(
      button("Retry all", () => run("retry")),
      button("Drop all", () => confirm("Drop", "all refused events", consequence, () => run("drop"))),
    ),
    table(["Object", "Event", "Time", "Response"], rows),
  ]);
}

function remove(target) {
  const { buckets, events } = target.backlog;
  const use = `It serves ${count(buckets.length, "bucket")} and has a backlog of ${count(events, "event")}.`;
  const content = [h("p", use), checkbox("Remove it even if it is in use. Undelivered events can be lost.", "force")];
  const submit = (values) => post("/targets/remove", { ...selector(target), force: "force" in values });
  ask({ title: `Remove ${label(target)}?`, content, verb: "Remove", danger: true, submit });
}
