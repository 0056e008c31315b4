// The overview: health, capacity, traffic and a map of the disks.

import { get } from "./api.js";
import { chart } from "./chart.js";
import { h, icon } from "./dom.js";
import { NONE, bytes, count, sentence } from "./format.js";
import { diskTone, disksOf, zonesOf } from "./nodes.js";
import { card, figure, heading, link, meter, prose, region } from "./ui.js";

const TONES = { healthy: "good", degraded: "warn", critical: "bad" };
const REQUESTS = [
  { name: "All", field: "requests", tone: "accent" },
  { name: "Server errors", field: "errors", tone: "bad" },
];
const THROUGHPUT = [
  { name: "Written", field: "written_bytes", tone: "accent" },
  { name: "Read", field: "read_bytes", tone: "info" },
];
const PER_SECOND = {
  format: (rate) => `${rate.toLocaleString()}/s`,
  round: (rate) => {
    const step = 2 * 10 ** Math.floor(Math.log10(Math.max(rate, 1)));
    return step * Math.max(1, Math.ceil(rate / step));
  },
};
const BYTES_PER_SECOND = {
  format: (rate) => `${bytes(rate)}/s`,
  round: (rate) => 2 ** Math.ceil(Math.log2(Math.max(rate, 2048))),
};

export function overviewPage() {
  const period = h(
    "select",
    { "aria-label": "Chart period", onchange: () => content.update() },
    [5, 15, 60].map((value) => h("option", { value }, `Last ${value} minutes`)),
  );
  const load = async () => {
    const [status, traffic] = await Promise.all([get("/status"), get("/traffic")]);
    return { status, samples: traffic.filter(({ at_ms }) => at_ms >= traffic.at(-1).at_ms - period.value * 60_000) };
  };
  const content = region(load, overview, { live: true });
  return [heading("Overview", "Health, capacity and traffic of the whole cluster", period), content];
}

function overview({ status, samples }) {
  return [
    health(status),
    figures(status),
    h(
      ".columns",
      card("S3 requests", null, chart(samples, REQUESTS, PER_SECOND)),
      card("Shard traffic", h("small", "Includes parity and repair"), chart(samples, THROUGHPUT, BYTES_PER_SECOND)),
    ),
    card(
      "Zones",
      h("a", { href: link("nodes") }, "Manage"),
      h(
        ".zones",
        zonesOf(status).map((one) => zone(status, one)),
      ),
    ),
  ];
}

function health({ health, problems, jobs, removals }) {
  const faults = problems.filter(({ severity }) => severity !== "healthy").length;
  const problem = ({ summary, remedy }) => h("li", h("strong", prose(summary)), h("p.muted", prose(sentence(remedy))));
  return h(
    `section.health.${TONES[health]}`,
    h(
      "header",
      icon(faults ? "alert" : "check"),
      h("h2", sentence(health)),
      h("p.muted", faults ? count(faults, "problem") : "Nothing needs attention"),
      h("a", { href: link("jobs") }, count(jobs.length + removals.length, "background job")),
    ),
    problems.length > 0 && h("ul", problems.map(problem)),
  );
}

function figures({ stored, capacity, tolerance, nodes, disks, profile }) {
  const used = capacity.raw_bytes - capacity.raw_free_bytes;
  const survived = ["zone", "node", "disk"]
    .filter((domain) => tolerance?.[`${domain}s`] > 0)
    .map((domain) => count(tolerance[`${domain}s`], domain));
  const alternatives = survived
    .slice(1)
    .map((text) => `or ${text}`)
    .join(" ");
  return h(
    ".figures",
    figure(
      "Stored",
      bytes(stored?.bytes),
      stored && `${count(stored.objects, "object")} in ${count(stored.buckets, "bucket")}`,
    ),
    figure(
      "Free for objects",
      bytes(capacity.usable_free_bytes),
      `${bytes(used)} of ${bytes(capacity.raw_bytes)} raw in use`,
      meter(used, capacity.raw_bytes, "Space in use"),
    ),
    figure(
      "Survives the loss of",
      survived[0] ?? (tolerance ? "0 disks" : NONE),
      [alternatives, profile && `profile ${profile}`].filter(Boolean).join(" · "),
    ),
    figure(
      "Nodes online",
      `${nodes.filter((node) => node.online).length} of ${nodes.length}`,
      `${disks.filter((disk) => disk.state === "healthy").length} of ${count(disks.length, "disk")} healthy`,
    ),
  );
}

function zone(status, [name, nodes]) {
  const block = (disk) =>
    h(`i.block.${diskTone(disk)}`, { role: "img", title: `${disk.directory ?? disk.disk}: ${disk.state}` });
  const row = (node) =>
    h(
      "li",
      node.name,
      h("small", node.online ? node.roles.join(", ") : "offline"),
      h(".blocks", disksOf(status, node).map(block)),
    );
  return h(".zone", h("h3", name), h("ul", nodes.map(row)));
}
