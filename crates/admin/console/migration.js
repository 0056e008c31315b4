// The progress of a migration from another S3 store. `ashlar migrate` controls it.

import { get } from "./api.js";
import { h } from "./dom.js";
import { NONE, bytes, count, date, sentence } from "./format.js";
import { badge, card, empty, figure, heading, meter, notice, prose, region, table } from "./ui.js";

const ADVICE = {
  copying: "Applications still use the source. To move them here, run `ashlar migrate switch`.",
  switching: "The buckets are being opened to applications.",
  switched: "Applications can use this cluster. Keep the source running until `ashlar migrate finish` succeeds.",
  verifying: "The buckets are being compared with the source.",
  finishing: "The buckets are being detached from the source.",
  finished: "This cluster no longer reads from the source.",
  cancelling: "The migration is being cancelled.",
  cancelled: "The migration was cancelled. The source is unchanged.",
};
const COMPLETE = ["settled", "verified", "done"];

export function migrationPage() {
  const content = region(() => get("/migration"), render, { live: true });
  return [heading("Migration", "Buckets and identities from another S3 store"), content];
}

function render(status) {
  const { phase, paused, buckets, findings, findings_omitted, identity_changes = [] } = status;
  if (phase === "none")
    return h(".card", empty("move", "No migration", prose("To see what one would copy, run `ashlar migrate plan`.")));
  const omitted = findings_omitted > 0 && h("small", `${findings_omitted.toLocaleString()} more are not shown`);
  const changes = identity_changes.map(({ subject, reason }) => [h("bdi", subject), reason]);
  return [
    paused && notice(`Paused: ${paused}`, "warn"),
    h(".card", h("header", h("h2", status.source), h("p.muted", prose(ADVICE[phase] ?? "")))),
    figures(status),
    card("Buckets", null, table(["Name", "State", "Objects", "Size", "Passes"], buckets.map(bucketRow))),
    changes.length > 0 && card("Identities that changed at the source", null, table(["Identity", "Change"], changes)),
    findings.length > 0 &&
      card("Not carried over", omitted, table(["Bucket", "Subject", "Reason", ""], findings.map(findingRow))),
  ];
}

function figures(status) {
  const identities = Object.entries(status.identities);
  const limits = [
    status.bytes_per_second && `${bytes(status.bytes_per_second)}/s`,
    status.objects_per_second && `${count(status.objects_per_second, "object")}/s`,
  ].filter(Boolean);
  return h(
    ".figures",
    figure("Phase", sentence(status.phase), `Started ${date(status.started_ms)}`),
    figure("Stored here", bytes(status.bytes), [count(status.objects, "object"), status.caught_up && " · caught up"]),
    figure(
      "Identities",
      identities.reduce((sum, [, number]) => sum + number, 0),
      identities.map(([kind, number]) => `${kind.replaceAll("_", " ")}: ${number}`).join(", "),
    ),
    figure("Rate limit", limits[0] ?? "None", limits[1]),
  );
}

/** The totals of the source are known after the first pass. */
function bucketRow({ name, state, error, unresolved, passes, objects, bytes: size, source_objects, source_bytes }) {
  const progress = (done, total, format) =>
    total === null ? format(done) : [`${format(done)} of ${format(total)}`, meter(done, total, `Progress of ${name}`)];
  const remarks = [error, unresolved > 0 && `${count(unresolved, "key")} unresolved`].filter(Boolean);
  return [
    h("strong", name),
    [badge(state, COMPLETE.includes(state) ? "good" : "plain"), remarks.map((text) => h("p", h("small", text)))],
    progress(objects, source_objects, (number) => number.toLocaleString()),
    progress(size, source_bytes, bytes),
    passes,
  ];
}

function findingRow({ bucket, subject, reason, blocking }) {
  return [bucket ?? NONE, h("p", h("bdi", subject)), h("p", reason), blocking && badge("blocks finish", "warn")];
}
