// The bucket settings in a restore: what has changed, the warnings, and what was restored.

import { post } from "./api.js";
import { h } from "./dom.js";
import { date, sentence } from "./format.js";
import { checkbox } from "./forms.js";
import { badge, notice, region } from "./ui.js";

export const canRestoreSettings = ({ settings }) => settings.some(({ is_restorable }) => is_restorable);

export const warningNotices = ({ warnings }) => warnings.map((warning) => notice(sentence(warning), "warn"));

export function changedSettings({ settings }) {
  return settingList("Changed settings", settings, ({ change, changed_ms, principal, limitation }) => [
    badge(change, "warn"),
    h("small", changed_ms && ["last changed ", date(changed_ms, true)], principal && [" by ", h("bdi", principal)]),
    limitation && h("p.muted", sentence(limitation)),
  ]);
}

/** The form field `settings`, and the warnings, which depend on it. */
export function settingsOption({ restore, report }, checked) {
  if (!canRestoreSettings(report)) return warningNotices(report);
  const onchange = () => warnings.update();
  const option = checkbox("Also restore these settings, for the whole bucket", "settings", { checked, onchange });
  let withSettings;
  const load = async () => {
    if (!option.control.checked) return report;
    withSettings ??= await post("/buckets/restore/plan", { restore: { ...restore, settings: true } });
    return withSettings.report;
  };
  const warnings = region(load, warningNotices);
  return [option, warnings];
}

export function settingOutcomes({ settings }) {
  return settingList("Bucket settings", settings, (setting) => [
    outcomeBadge(setting),
    [setting.error, setting.limitation].map((reason) => reason && h("p.muted", sentence(reason))),
  ]);
}

/** Only the response that starts a restore has its report, so the browser keeps the latest one of each bucket. */
export function saveReport(bucket, { id, report }) {
  localStorage.setItem(`restore/${bucket}`, JSON.stringify({ id, report }));
}

export function savedReport(bucket, { id }) {
  const saved = JSON.parse(localStorage.getItem(`restore/${bucket}`));
  return saved?.id === id ? saved.report : null;
}

function outcomeBadge({ is_restored, limitation, error }) {
  if (error) return badge("failed", "bad");
  if (!is_restored) return badge("not restored", "warn");
  return limitation ? badge("partly restored", "warn") : badge("restored", "good");
}

function settingList(title, settings, describe) {
  const items = settings.map((one) => h("li", h("strong", one.setting), describe(one)));
  return items.length > 0 && h(".setting-list", h("h3", title), h("ul", { "aria-label": title }, items));
}
