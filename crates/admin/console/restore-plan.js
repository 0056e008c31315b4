// The keys that a restore would change.

import { post } from "./api.js";
import { h, refill } from "./dom.js";
import { NONE, bytes, count } from "./format.js";
import { badge, button, facts, notice, table } from "./ui.js";

// A comparison pauses after this many pages, so its cost does not depend on the size of the bucket.
const PLAN_PAGES = 10;
const KEYS_SHOWN = 100;
// The most destructive change comes first.
const CHANGES = [
  { name: "delete", tone: "bad", matches: (difference) => !difference.new },
  { name: "overwrite", tone: "warn", matches: (difference) => difference.old && difference.new },
  { name: "recreate", tone: "good", matches: (difference) => !difference.old },
];

/** Compares the first keys. The plan's `cursor` is null if there are no more. */
export async function loadPlan(restore) {
  const plan = { restore, groups: CHANGES.map((change) => ({ ...change, total: 0, shown: [] })) };
  await compareMore(plan);
  return plan;
}

export const shownDifferences = ({ groups }) => groups.flatMap(({ shown }) => shown);

export function planView(plan) {
  const more = button("Compare more", async () => {
    await compareMore(plan);
    refill(element, summary(plan, more));
  });
  const element = h(".stack", summary(plan, more));
  return element;
}

async function compareMore(plan) {
  for (let pages = 0; pages < PLAN_PAGES && plan.cursor !== null; pages++) {
    const page = await post("/buckets/restore/plan", { restore: plan.restore, cursor: plan.cursor });
    for (const group of plan.groups) {
      const found = page.differences.filter(group.matches);
      group.total += found.length;
      group.shown = group.shown.concat(found).slice(0, KEYS_SHOWN);
    }
    plan.report ??= page.report ?? { settings: [], warnings: [] };
    plan.cursor = page.cursor;
  }
}

function summary({ groups, cursor }, more) {
  const isComplete = cursor === null;
  const amount = (total) => (isComplete ? total > 0 && count(total, "object") : `${count(total, "object")} so far`);
  const rows = groups.flatMap((group) => group.shown.map((difference) => changeRow(group, difference)));
  if (isComplete && !rows.length) return h("p.muted", "No object differs.");
  return [
    !isComplete && notice("Only the first keys were compared. The restore may change or delete more.", "warn", more),
    facts(groups.map(({ name, total }) => [`To ${name}`, amount(total)])),
    rows.length > 0 && h(".card.changes", table(["Key", "Change", "Now", "After"], rows)),
    groups.some(({ total }) => total > KEYS_SHOWN) &&
      h("small", `The first ${KEYS_SHOWN} keys of each kind are shown.`),
  ];
}

function changeRow({ name, tone }, difference) {
  const size = (object) => (object ? bytes(object.size) : NONE);
  return [h("bdi.name", difference.key), badge(name, tone), size(difference.old), size(difference.new)];
}
