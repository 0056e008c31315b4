// The overview: health, capacity, traffic, a map of the disks, and the other site.

import { get, me } from "./api.js";
import { chart } from "./chart.js";
import { fill, h, icon } from "./dom.js";
import { NONE, bytes, count, date, duration, sentence } from "./format.js";
import { diskTone, disksOf, zonesOf } from "./nodes.js";
import { badge, card, facts, figure, heading, link, meter, prose, region, table } from "./ui.js";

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
  const title = heading("Overview", "Health, capacity and traffic of the whole cluster", period);
  return [title, content, me.can_view_cluster && sitesRegion()];
}

function overview({ status, samples }) {
  return [
    health(status),
    figures(status),
    status.device_classes?.length > 0 && deviceClasses(status.device_classes),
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

function deviceClasses(classes) {
  const survived = (tolerance) =>
    ["zone", "node", "disk"]
      .filter((domain) => tolerance[`${domain}s`] > 0)
      .map((domain) => count(tolerance[`${domain}s`], domain))
      .join(" or ") || "0 disks";
  const row = ({ device, disks, capacity, tolerance, seconds_until_full }) => [
    device,
    disks.toLocaleString(),
    `${bytes(capacity.raw_bytes - capacity.raw_free_bytes)} of ${bytes(capacity.raw_bytes)}`,
    bytes(capacity.usable_free_bytes),
    seconds_until_full === null ? NONE : duration(seconds_until_full),
    tolerance ? survived(tolerance) : NONE,
  ];
  const heads = ["Class", "Disks", "Raw space in use", "Free for objects", "Full in", "Survives the loss of"];
  return card("Device classes", null, table(heads, classes.map(row)));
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

/** Loads separately, because the request waits for the other site. It is empty until the cluster is known to be paired. */
function sitesRegion() {
  let isPaired = false;
  const load = async () => {
    const site = await get("/site").catch((error) => (isPaired ? Promise.reject(error) : null));
    isPaired = Boolean(site) && site.role !== "unpaired";
    return isPaired && site;
  };
  return fill(region(load, (site) => site && sites(site), { live: true }));
}

function sites(site) {
  const { outgoing, incoming, conflicts, discarded } = site;
  const list = (lines) => lines.length > 0 && lines.map((line) => h("p", line));
  const details = facts([
    ["This site", `${sentence(site.role)}, term ${site.term}`],
    ["Other site", `${site.peer_url ?? NONE} (${site.peer_role ?? "no answer"})`],
    ["Configuration", configuration(site)],
    ["To send", backlog(outgoing)],
    ["To receive", incoming ? backlog(incoming) : "Unknown"],
    ["Error", site.error && prose(site.error)],
    ["Last error sending", lastError(outgoing)],
    ["Last error receiving", incoming && lastError(incoming)],
    ["Conflicts", list(conflicts.map(({ bucket, problem }) => [h("strong", bucket), ": ", prose(problem)]))],
    ["Discarded changes", list(discarded)],
  ]);
  const isFailing = site.error || outgoing.is_failing || incoming?.is_failing;
  const state = site.is_in_sync ? badge("in sync", "good") : badge("not in sync", isFailing ? "bad" : "warn");
  return card("Sites", state, h(".setting", details));
}

function configuration({ is_configuration_current, synced_ms }) {
  if (is_configuration_current) return "Current";
  const state = is_configuration_current === false ? "Being copied" : "Unknown";
  return synced_ms ? `${state}, last confirmed ${date(synced_ms)}` : state;
}

function backlog({ events, lag_ms, failed, is_scanning }) {
  const parts = [
    events > 0 && `${count(events, "change")}, the oldest for ${duration(Math.floor(lag_ms / 1000))}`,
    failed > 0 && `${failed.toLocaleString()} failed`,
    is_scanning && "existing objects are still being queued",
  ];
  return sentence(parts.filter(Boolean).join(", ") || "nothing");
}

function lastError({ last_error, last_error_ms }) {
  return last_error && `${date(last_error_ms)}: ${last_error}`;
}
