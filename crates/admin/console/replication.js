// The destinations of a bucket's replicas, and their backlogs.

import { get, post } from "./api.js";
import { h } from "./dom.js";
import { count, date, duration } from "./format.js";
import { ask, checkbox, confirm, field } from "./forms.js";
import { actions, badge, button, card, facts, notice, region } from "./ui.js";

export function replicationCard(bucket) {
  const render = ({ destinations, sources, is_complete }) => [
    !is_complete && destinations.length > 0 && notice("Backlogs may be larger than shown.", "warn"),
    destinations.length
      ? destinations.map((info) => row(bucket, info))
      : h("p.setting.muted", "Objects are not replicated."),
    sources.length > 0 && h("p.setting.muted", `Replicas are accepted from: ${sources.join(", ")}`),
  ];
  const add = button("Add", () => addRule(bucket), { subject: "replication rule" });
  const load = () => get("/replication", { bucket });
  return card("Replication", add, region(load, render, { live: true }));
}

function row(bucket, { destination, mode, prefixes, deletes, backlog }) {
  const isSite = mode === "site";
  const send = (path) => () => post(path, { bucket, destination });
  const remove = () =>
    confirm("Remove", destination, "The replicas stay. Unsent changes are discarded.", send("/replication/remove"));
  const resync = () =>
    ask({
      title: `Resync ${isSite ? "the other site" : destination}?`,
      content: h("p", "Queues every version again, and repeats the recent deletes."),
      verb: "Resync",
      submit: send("/replication/resync"),
    });
  const lag = duration(Math.floor(backlog.lag_ms / 1000));
  const details = facts([
    ["Destination", isSite ? "The other site" : `${destination} (${mode})`],
    ["Objects", prefixes.map((prefix) => `${prefix}*`).join(", ")],
    ["Permanent deletes", deletes ? "Replicated" : "Not replicated"],
    ["Backlog", backlog.events ? `${count(backlog.events, "change")}, the oldest for ${lag}` : "None"],
    ["Lost deletes", backlog.lost_events > 0 && backlog.lost_events.toLocaleString()],
    ["Last error", backlog.last_error && `${date(backlog.last_error_ms)}: ${backlog.last_error}`],
  ]);
  const controls = [
    !isSite && button("Remove", remove, { subject: destination }),
    button("Resync", resync, { subject: destination }),
  ];
  return h(".setting", details, actions(state(prefixes, backlog), controls));
}

function state(prefixes, backlog) {
  if (backlog.is_failing) return badge("failing", "bad");
  if (!prefixes.length) return badge("disabled");
  return backlog.is_scanning ? badge("scanning", "accent") : badge("ok", "good");
}

async function addRule(bucket) {
  // The list only supplies suggestions, and needs a permission of its own.
  const { targets } = await get("/targets").catch(() => ({ targets: [] }));
  const stores = targets.filter(({ kind }) => kind === "s3").map(({ name }) => name);
  const value = stores.length === 1 ? stores[0] : null;
  const content = [
    field("Target", "target", { required: true, list: "stores", value, hint: "An S3 store on the Targets page." }),
    h(
      "datalist",
      { id: "stores" },
      stores.map((name) => h("option", { value: name })),
    ),
    field("Destination bucket", "remote", { required: true, value: bucket, hint: "It must exist." }),
    field("Prefix", "prefix", { placeholder: "All objects" }),
    checkbox("Also replicate permanent deletes", "deletes"),
  ];
  const submit = ({ target, remote, prefix, deletes }) =>
    post("/replication/add", {
      bucket,
      destination: `${target.trim()}/${remote.trim()}`,
      prefix,
      deletes: Boolean(deletes),
    });
  ask({ title: "Add a replication rule", content, verb: "Add", submit });
}
