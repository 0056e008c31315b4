// Shows and switches a bucket's public access. The switch adds or removes one statement of the bucket policy.

import { allOf, except, textOf } from "./api.js";
import { h } from "./dom.js";
import { ask } from "./forms.js";
import { s3, s3Xml, xml } from "./s3.js";
import { actions, badge, button, region } from "./ui.js";

const SID = "ConsolePublicRead";

/** Loads when it scrolls into view, because each bucket costs a request. */
export function publicBadge(bucket) {
  const element = h(".inline");
  const load = () => isPublic(bucket).catch(() => null);
  const observer = new IntersectionObserver((changes) => {
    if (!changes.some(({ isIntersecting }) => isIntersecting)) return;
    observer.disconnect();
    element.append(region(load, (state) => state && badge("Public", "warn")));
  });
  observer.observe(element);
  return element;
}

export function publicSwitch(bucket) {
  const control = (state, consequence, change) => {
    const [title, verb] = [`Make ${bucket} ${state}?`, `Make ${state}`];
    const submit = () => change(bucket);
    return button(verb, () => ask({ title, content: h("p", consequence), verb, danger: true, submit }));
  };
  const opening = "Anyone who can reach the cluster can then download its objects without a key, but not list them.";
  const closing =
    "If other statements or ACLs grant public access, a public access block disables them. " +
    "That block also stops the policy's grants to other accounts.";
  const render = (state) =>
    state
      ? actions(badge("Public", "warn"), control("private", closing, makePrivate))
      : actions(badge("Private"), control("public", opening, makePublic));
  return h(
    ".setting",
    h("", h("h3", "Visibility"), h("p.muted", "Whether the bucket's policy or ACL grants access to everyone.")),
    region(() => isPublic(bucket), render),
  );
}

async function isPublic(bucket) {
  const status = await s3Xml("GET", { bucket, policyStatus: "" }).catch(except(404));
  if (textOf(status, "IsPublic") !== "true") return false;
  // The status ignores RestrictPublicBuckets.
  const flags = await blocks(bucket).catch(except(403));
  if (!flags?.has("RestrictPublicBuckets")) return true;
  if (flags.has("IgnorePublicAcls")) return false;
  return allOf(await s3Xml("GET", { bucket, acl: "" }), "URI").some((uri) => uri.textContent.endsWith("Users"));
}

/** The flags of the public access block that are on. */
async function blocks(bucket) {
  const flags = allOf(await s3Xml("GET", { bucket, publicAccessBlock: "" }).catch(except(404)), "*");
  return new Set(flags.filter((flag) => flag.textContent === "true").map((flag) => flag.localName));
}

async function makePublic(bucket) {
  const flags = await blocks(bucket).catch(except(403));
  if (flags?.has("RestrictPublicBuckets") || flags?.has("BlockPublicPolicy"))
    throw new Error("The public access block prevents this. Remove it first.");
  const Resource = `arn:aws:s3:::${bucket}/*`;
  await setStatement(bucket, { Sid: SID, Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource });
}

async function makePrivate(bucket) {
  await setStatement(bucket, null);
  if (!(await isPublic(bucket))) return;
  const flags = (await blocks(bucket)).add("RestrictPublicBuckets").add("IgnorePublicAcls");
  const elements = [...flags].map((flag) => xml(flag, "true"));
  await s3Xml("PUT", { bucket, publicAccessBlock: "" }, xml("PublicAccessBlockConfiguration", elements));
}

async function setStatement(bucket, statement) {
  const target = { bucket, policy: "" };
  const stored = await s3("GET", target).then((response) => response.json(), except(404));
  const policy = stored ?? { Version: "2012-10-17", Statement: [] };
  const all = [policy.Statement].flat();
  const Statement = all.filter(({ Sid }) => Sid !== SID).concat(statement ?? []);
  if (!statement && Statement.length === all.length) return;
  if (Statement.length) await s3Xml("PUT", target, JSON.stringify({ ...policy, Statement }, null, 2));
  else await s3("DELETE", target);
}
