// Zones, nodes and disks. Each change is first sent as a dry run, and its effect is shown for confirmation.

import { get, post } from "./api.js";
import { h, icon } from "./dom.js";
import { NONE, bytes, count, sentence } from "./format.js";
import { ask, copyable, field, show } from "./forms.js";
import {
  actions,
  badge,
  createButton,
  heading,
  meter,
  notice,
  prose,
  refresh,
  region,
  rowButton,
  table,
} from "./ui.js";

const CHANGES = {
  "/nodes/drain": ["Drain", "All data and metadata move to other nodes. You can cancel the drain at any time."],
  "/nodes/remove": ["Remove", "The node and its disks leave the cluster permanently once they are empty."],
  "/disks/drain": ["Drain", "All data moves to other disks. You can cancel the drain at any time."],
  "/disks/lose": ["Declare dead", "Its shards are rebuilt on other disks. The disk rejoins if it returns intact."],
  "/disks/remove": ["Remove", "The empty disk leaves the cluster permanently."],
  "/disks/replace": [
    "Replace",
    "The new disk is added. The old one is drained, or declared dead if it is offline, and then removed permanently.",
  ],
};

export const zonesOf = (status) => [...Map.groupBy(status.nodes, (node) => node.zone)];
export const disksOf = (status, node) =>
  status.disks
    .filter((disk) => disk.node === node.node)
    .sort((one, other) => (one.directory ?? "").localeCompare(other.directory ?? "", "en", { numeric: true }));
export const diskTone = ({ state }) =>
  ({ healthy: "good", draining: "info", drained: "info", full: "warn" })[state] ?? "bad";

export function nodesPage() {
  const render = (status) =>
    zonesOf(status).map(([zone, nodes]) => [
      h("h2.divider", zone, h("small", count(nodes.length, "node"))),
      nodes.map((node) => nodeCard(status, node)),
    ]);
  return [
    heading(
      "Nodes and disks",
      "Drains and replacements continue after you close this page",
      createButton("Add node", addNode),
    ),
    region(() => get("/status"), render, { live: true }),
  ];
}

function nodeCard(status, node) {
  const request = { node: node.node };
  const act = (label, action) => rowButton(label, node.name, action);
  const isLeaving = (disk) => status.removals.some((removal) => removal.node === node.node && removal.disk === disk);
  const rows = disksOf(status, node).map((disk) => diskRow(disk, node, isLeaving(disk.disk)));
  const header = h(
    "header",
    icon("node"),
    h("h3", node.name),
    node.online ? badge("online", "good") : badge("offline", "bad"),
    node.draining && badge(isLeaving(null) ? "being removed" : "draining", "info"),
    h("small", [node.node, node.address, node.roles.join(", "), node.health?.version].filter(Boolean).join(" · ")),
    actions(
      node.online && node.roles.includes("data") && act("Add disk", () => addDisk(node)),
      node.draining
        ? act("Cancel drain", () => post("/nodes/undrain", request).then(refresh))
        : act("Drain", () => change("/nodes/drain", request, node.name)),
      node.draining && !isLeaving(null) && act("Remove", () => change("/nodes/remove", request, node.name)),
    ),
  );
  const disks = rows.length > 0 && table(["Disk", "State", "Data", "Space", ""], rows);
  return h("section.card.node", { "aria-label": node.name }, header, disks);
}

function diskRow(disk, node, isLeaving) {
  const request = { disk: disk.disk };
  const name = `disk ${disk.disk.slice(0, 8)} on ${node.name}`;
  const act = (path) => rowButton(CHANGES[path][0], name, () => change(path, request, name));
  const [isDraining, isDead, isOnline] = [
    disk.state.startsWith("drain"),
    disk.state === "dead",
    disk.free_bytes !== null,
  ];
  const space = [
    h("small", `${bytes(disk.capacity_bytes - disk.free_bytes)} of ${bytes(disk.capacity_bytes)}`),
    meter(disk.capacity_bytes - disk.free_bytes, disk.capacity_bytes, "Space in use"),
  ];
  return [
    [h("", disk.directory), h("small.mono", disk.disk)],
    badge(isLeaving ? "being replaced" : disk.state, diskTone(disk)),
    [h("", bytes(disk.shard_bytes)), h("small", count(disk.slots, "slot"))],
    isOnline ? space : NONE,
    actions(
      isDraining && rowButton("Cancel drain", name, () => post("/disks/undrain", request).then(refresh)),
      isOnline && !isDraining && !isDead && act("/disks/drain"),
      !isOnline && !isDead && act("/disks/lose"),
      (isDraining || isDead) && disk.slots === 0 && act("/disks/remove"),
      node.online && !isLeaving && rowButton("Replace", name, () => replaceDisk(request, name, node)),
    ),
  ];
}

/** Makes the dry run, and returns a function that opens the confirmation. */
async function plan(path, request, subject) {
  const [verb, consequence] = CHANGES[path];
  const outcome = await post(path, { ...request, dry_run: true });
  if (outcome.refusals.length)
    return () =>
      show(
        "This change is not safe",
        outcome.refusals.map((why) => notice(why)),
      );
  const content = [
    h("p", consequence, outcome.bytes > 0 && ` About ${bytes(outcome.bytes)} will move.`),
    outcome.remarks.map((remark) => notice(sentence(remark), "warn")),
  ];
  return () => ask({ title: `${verb} ${subject}?`, content, verb, danger: true, submit: () => post(path, request) });
}

async function change(path, request, subject) {
  (await plan(path, request, subject))();
}

function directoryField(node) {
  const hint = `An empty directory on ${node.name} where the new disk is mounted.`;
  return field("Directory", "directory", { required: true, placeholder: "/mnt/disk3", hint });
}

function replaceDisk(request, name, node) {
  const submit = ({ directory }) => plan("/disks/replace", { ...request, directory }, name);
  ask({ title: `Replace ${name}`, content: directoryField(node), verb: "Continue", submit });
}

function addDisk(node) {
  const submit = ({ directory }) => post("/disks/add", { node: node.node, directory });
  ask({
    title: `Add a disk to ${node.name}`,
    content: directoryField(node),
    verb: "Add disk",
    submit,
    done: "Disk added",
  });
}

function addNode() {
  const submit = async () => {
    const { token } = await post("/nodes/token", { minutes: 60 });
    return () =>
      show("Join token", [
        h("p", prose("Pass it to `ashlar node join` on the new machine.")),
        copyable("Token", token),
      ]);
  };
  const content = h(
    "p",
    "A join token admits one node within an hour. Keep it secret: a member has full access to the cluster.",
  );
  ask({ title: "Add a node", content, verb: "Create token", submit });
}
