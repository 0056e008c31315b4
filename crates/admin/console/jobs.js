// Background jobs and scheduled removals.

import { get, post } from "./api.js";
import { h } from "./dom.js";
import { NONE, bytes, count, duration, sentence } from "./format.js";
import { ask, choice, show } from "./forms.js";
import { actions, badge, button, card, empty, facts, heading, meter, refresh, region, rowButton, table } from "./ui.js";

const KINDS = [
  "rebalance",
  "drain",
  "rebuild",
  "repair",
  "recode",
  "scrub",
  "lifecycle",
  "garbage",
  "audit",
  "migration",
  "restore",
  "inventory",
];
const PERIODS = [
  [3600, "1 hour"],
  [8 * 3600, "8 hours"],
  [86400, "1 day"],
  ["", "Until resumed"],
];

export function jobsPage() {
  const controls = [button("Pause jobs", () => pause()), button("Run audit", audit)];
  const render = ([{ jobs }, removals]) => [
    removals.length > 0 && card("Removals", null, table(["Subject", "Remaining"], removals.map(removalRow))),
    h(
      ".card",
      jobs.length
        ? table(["Job", "State", "Progress", "Rate", "Time left", ""], jobs.map(jobRow))
        : empty("job", "No jobs are running", "Repair, rebalancing and scrubbing start automatically."),
    ),
  ];
  return [
    heading("Jobs", "Background work, most urgent first", controls),
    region(() => Promise.all([get("/jobs"), get("/removals")]), render, { live: true }),
  ];
}

function removalRow({ node, disk, slots_left, replicas_left }) {
  const slots = count(slots_left, "slot");
  return disk ? [`Disk ${disk} of ${node}`, slots] : [node, `${slots}, ${count(replicas_left, "metadata replica")}`];
}

function jobRow(job) {
  const [done, left] = job.unit ? [job.done, job.left] : [job.done_bytes, job.left_bytes];
  const progress = job.unit ? `${done} of ${done + left} ${job.unit}` : `${bytes(done)} of ${bytes(done + left)}`;
  return [
    [h("strong", sentence(job.work)), h("p.muted", sentence(job.why))],
    state(job),
    [h("small", progress), meter(done, done + left, "Progress")],
    `${bytes(job.bytes_per_second)}/s`,
    job.seconds_left === null ? NONE : duration(job.seconds_left),
    actions(
      job.paused
        ? rowButton("Resume", job.work, () => post("/jobs/resume", { kind: job.work }).then(refresh))
        : rowButton("Pause", job.work, () => pause(job.work)),
    ),
  ];
}

function state({ paused, held_up }) {
  if (paused)
    return badge(paused.ends_in_seconds ? `paused for ${duration(paused.ends_in_seconds)}` : "paused", "warn");
  return held_up ? [badge("waiting"), h("p", h("small", held_up))] : badge("running", "good");
}

function pause(selected) {
  const content = [
    h("p", "The pause applies to all nodes. Data with no redundancy left is still repaired."),
    choice(
      "Job type",
      "kind",
      KINDS.map((kind) => [kind, sentence(kind)]),
      selected,
    ),
    choice("Duration", "seconds", PERIODS),
  ];
  const submit = ({ kind, seconds }) => post("/jobs/pause", { kind, for_seconds: Number(seconds) || null });
  ask({ title: "Pause jobs", content, verb: "Pause", submit });
}

function audit() {
  const submit = async () => {
    const { durability, shards, orphans } = (await post("/cluster/audit/report")).report;
    const unreadable = durability.by_margin.disk?.[-1]?.objects ?? 0;
    const rows = [
      ["Objects checked", durability.all.objects],
      ["Lost objects", durability.lost.objects],
      ["Unreachable until disks return", unreadable - durability.lost.objects],
      ["Shards to repair", shards.missing + shards.lost + shards.damaged],
      ["Shards not checked", shards.unknown],
      ["Orphaned extents", orphans],
    ];
    return () => show("Audit result", facts(rows.map(([name, number]) => [name, number.toLocaleString()])));
  };
  const content = h("p", "An audit looks for missing and orphaned shards. It can take hours on a large cluster.");
  ask({ title: "Run an audit", content, verb: "Start", submit });
}
