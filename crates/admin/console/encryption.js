// The SSE-KMS keys of the caller's account.

import { get, me, post } from "./api.js";
import { h } from "./dom.js";
import { date } from "./format.js";
import { ask, confirm, field } from "./forms.js";
import { actions, badge, createButton, empty, heading, notice, refresh, region, rowButton, table } from "./ui.js";

export function encryptionPage() {
  const load = () => Promise.all([get("/kms-keys"), me.can_view_cluster ? get("/master-key") : null]);
  const render = ([{ keys }, master]) => [
    master?.exported === false &&
      notice("Save the master key with `ashlar master-key export` before you encrypt objects.", "warn"),
    h(
      ".card",
      keys.length
        ? table(["Name", "State", "Versions", "Created", ""], keys.map(row))
        : empty("lock", "No KMS keys yet", "Create a key, then name it in a bucket's default encryption."),
    ),
  ];
  return [
    heading("KMS keys", "Keys for server-side encryption", createButton("Create key", create)),
    region(load, render),
  ];
}

function create() {
  const content = field("Name", "name", { required: true, hint: "A key can be disabled but not deleted." });
  ask({ title: "Create a KMS key", content, verb: "Create", submit: (key) => post("/kms-keys/create", key) });
}

function row({ name, arn, versions, disabled, created_ms }) {
  const change = (verb) => post(`/kms-keys/${verb.toLowerCase()}`, { name });
  const confirmed = (verb, effect) => rowButton(verb, name, () => confirm(verb, name, effect, () => change(verb)));
  return [
    [h("h3", name), h("small.mono", arn)],
    disabled ? badge("disabled") : badge("enabled", "good"),
    versions,
    date(created_ms),
    actions(
      !disabled && confirmed("Rotate", "New objects use a new version of the key. Existing objects stay readable."),
      disabled
        ? rowButton("Enable", name, () => change("Enable").then(refresh))
        : confirmed("Disable", "Objects encrypted with this key cannot be read until you enable it."),
    ),
  ];
}
