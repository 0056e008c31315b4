// The recent S3 requests and errors of all gateways.

import { get } from "./api.js";
import { h } from "./dom.js";
import { NONE } from "./format.js";
import { checkbox, show } from "./forms.js";
import { actions, badge, empty, facts, heading, nameButton, notice, region, table } from "./ui.js";

export function requestsPage() {
  const onchange = () => list.update();
  const errors = checkbox("Errors only", "errors", { onchange });
  const bucket = h("input", { type: "search", placeholder: "Bucket name", "aria-label": "Bucket name", onchange });
  const load = () => get("/requests", { errors: errors.control.checked, bucket: bucket.value.trim() || null });
  const render = ({ requests, unavailable }) => [
    unavailable.length > 0 && notice(`These gateways did not answer: ${unavailable.join(", ")}.`, "warn"),
    requests.length
      ? table(["Time", "Operation", "Status", "Target", "Caller", "Duration"], requests.toReversed().map(row))
      : empty("list", "No recent requests", "Gateways keep requests in memory until they restart."),
  ];
  const list = region(load, render, { live: true });
  return [
    heading("Requests", "The last 100 S3 requests on all gateways"),
    h(".card.requests", h("header", bucket, actions(errors)), list),
  ];
}

function row(request) {
  const { operation, status, error, principal, access_key } = request;
  const time = new Date(request.at_ms);
  const target = [request.bucket, request.key].filter(Boolean).join("/");
  const details = [
    ["Time", time.toISOString()],
    ["Request ID", request.request_id],
    ["Target", target],
    ["Error", error],
    ["Caller", principal],
    ["Access key", access_key],
    ["Client address", request.source],
    ["Node", request.node],
  ];
  return [
    time.toLocaleTimeString(),
    nameButton(null, operation === "-" ? "Unknown" : operation, () => show("Request", facts(details))),
    badge(`${status} ${error ?? ""}`.trim(), { 4: "warn", 5: "bad" }[Math.floor(status / 100)] ?? "good"),
    h("bdi", target || NONE),
    principal?.split(/[:/]/).at(-1) ?? access_key ?? NONE,
    `${(request.duration_micros / 1000).toFixed(1)} ms`,
  ];
}
