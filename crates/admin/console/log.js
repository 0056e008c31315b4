// Reads and describes the changes in a bucket's history. The node returns them by key, so every view scans pages.

import { get, me } from "./api.js";
import { fill, h } from "./dom.js";
import { hasHistory, noHistory } from "./past.js";
import { badge, button, region } from "./ui.js";

// A scan pauses after this many pages, so its cost does not depend on the size of the bucket.
const ROUND_PAGES = 50;
const ACTIONS = {
  write: ["written", "accent"],
  restore: ["restored", "good"],
  delete: ["deleted", "bad"],
  "delete-marker": ["delete marker added", "bad"],
  "remove-marker": ["delete marker removed", "plain"],
};

/**
 * A region that reads the pages of `path` in rounds.
 *
 * `begin(history)` returns a new scan: the request's `parameters`, and any state for `add(scan, page)`. `isFull(scan)` ends a
 * round early. `render(scan, more)` can call `more(label)` for a button that runs the next round. A scan also has the
 * bucket's `history`, the number of its `round`, and a `cursor` that is null at the end.
 */
export function scanRegion(bucket, path, { begin, add, isFull = () => false, render }) {
  let [latest, paused, request] = [0, null, null];
  const start = async () => {
    const history = await get("/buckets/history", { bucket });
    return hasHistory(history) && { history, round: 0, ...(await begin(history)) };
  };
  const load = async () => {
    const [turn, starting] = [++latest, paused ?? start()];
    paused = null;
    const scan = await starting;
    if (!scan) return null;
    scan.round++;
    // An account runs one scan at a time, so outdated requests must not queue up on the node.
    await Promise.allSettled([request]);
    const isWanted = () => turn === latest && element.isConnected;
    for (let pages = 0; pages < ROUND_PAGES && scan.cursor !== null && !isFull(scan) && isWanted(); pages++) {
      request = get(path, { bucket, ...scan.parameters, cursor: scan.cursor });
      const page = await request;
      scan.cursor = page.cursor;
      await add(scan, page);
    }
    return scan;
  };
  const more = (scan) => (label) =>
    button(label, () => {
      paused = scan;
      return element.update();
    });
  const element = region(load, (scan) => (scan ? render(scan, more(scan)) : noHistory()));
  // For new parameters, whose results must not be confused with those on the screen.
  element.restart = () => fill(element, h(".loading", { role: "progressbar", "aria-label": "Loading" })).update();
  return element;
}

export function changeBadge({ action, attribute, setting }) {
  if (setting) return badge(`setting ${action}`, "warn");
  if (action === "edit") return badge(`${attribute} changed`, "info");
  return badge(...(ACTIONS[action] ?? [action]));
}

/** Who made a change. An ARN in the caller's own account is shortened. */
export function author({ principal }) {
  if (!principal) return h("span.muted", "Not recorded");
  const own = `arn:aws:iam::${me.account}:`;
  return h("bdi.author", { title: principal }, principal.startsWith(own) ? principal.slice(own.length) : principal);
}
