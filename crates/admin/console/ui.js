// The components that pages share.

import { query } from "./api.js";
import { h, icon, refill } from "./dom.js";

const REFRESH_MS = 5000;
const TOAST_MS = 5000;

export const link = (page, parameters) => `#/${page}${parameters ? `?${query(parameters)}` : ""}`;
export const badge = (text, tone = "plain") => h(`span.badge.${tone}`, text);
export const actions = (...controls) => h(".actions", controls);
export const meter = (value, max, label) => h("progress", { value, max: max || 1, "aria-label": label });
export const facts = (pairs) =>
  h(
    "dl",
    pairs.map(([name, value]) => value && [h("dt", name), h("dd", value)]),
  );

/** Renders `backticks` in a server message as code. */
export const prose = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

/** Reloads the data of the current page. */
export const refresh = () => dispatchEvent(new Event("refresh"));

export function heading(title, subtitle, ...controls) {
  document.title = `${title} · Ashlar`;
  return h("header.heading", h("", h("h1", title), h("p.muted", subtitle)), actions(controls));
}

export function card(title, controls, ...content) {
  return h("section.card", { "aria-label": title }, h("header", h("h2", title), actions(controls)), content);
}

/** A card with one line per row, or the text `none`. */
export function listCard(title, controls, rows, none) {
  return card(title, controls, rows.length ? rows.map((row) => h(".setting", row)) : h("p.setting.muted", none));
}

export function figure(title, value, detail, extra) {
  return h(".card.figure", h("h2", title), h("strong", value), h("small", detail), extra);
}

/** `subject` completes the accessible name of a button in a table row. */
export function button(label, action, { style = "plain", symbol, subject, disabled } = {}) {
  const onclick = async () => {
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    try {
      await action();
    } catch (error) {
      toast(error.message, "bad");
    }
    element.ariaBusy = null;
  };
  const attributes = { type: "button", onclick, disabled, "aria-label": subject && `${label} ${subject}` };
  const element = h(`button.${style}`, attributes, symbol && icon(symbol), label);
  return element;
}

export const createButton = (label, action) => button(label, action, { style: "primary", symbol: "plus" });
export const nameButton = (symbol, name, action) => button(name, action, { style: "name", symbol });
export const rowButton = (label, subject, action) => button(label, action, { style: "quiet", subject });

export function table(heads, rows) {
  const head = h(
    "thead",
    h(
      "tr",
      heads.map((text) => h("th", { scope: "col" }, text)),
    ),
  );
  return h(
    ".scroll",
    h(
      "table",
      head,
      h(
        "tbody",
        rows.map((row) =>
          h(
            "tr",
            row.map((cell, index) => h("td", { "data-label": typeof heads[index] === "string" && heads[index] }, cell)),
          ),
        ),
      ),
    ),
  );
}

export function empty(symbol, title, text) {
  return h(".empty", icon(symbol), h("h3", title), h("p.muted", text));
}

export function notice(message, tone = "bad", control = null) {
  return h(`.notice.${tone}`, { role: "alert" }, icon("alert"), h("p", prose(message)), control);
}

export function toast(message, tone = "good") {
  const element = h(`.toast.${tone}`, icon(tone === "good" ? "check" : "alert"), message);
  document.getElementById("toasts").append(element);
  // Reopening the popover raises it above any dialog.
  for (const isOpen of [false, true]) document.getElementById("corner").togglePopover(isOpen);
  setTimeout(() => element.remove(), tone === "good" ? TOAST_MS : 3 * TOAST_MS);
}

/**
 * A region that shows `render(await load())`, a placeholder before that, or the error. It reloads on `refresh()` and,
 * with `live`, periodically, for as long as it is in the document.
 */
export function region(load, render, { live = false } = {}) {
  const element = h(".region", h(".loading", { role: "progressbar", "aria-label": "Loading" }));
  let [latest, shown, timer] = [0, null, null];
  const update = async () => {
    const turn = ++latest;
    clearTimeout(timer);
    try {
      const data = await load();
      if (turn !== latest) return;
      const snapshot = live ? JSON.stringify(data) : turn;
      if (snapshot !== shown) refill(element, render(data));
      shown = snapshot;
    } catch (error) {
      if (turn !== latest) return;
      shown = null;
      refill(element, notice(error.message, error.status === 403 ? "warn" : "bad", button("Retry", update)));
    }
    if (live) timer = setTimeout(poll, REFRESH_MS);
  };
  const poll = () => {
    if (!element.isConnected) return;
    const isBusy = document.hidden || document.querySelector("dialog") || getSelection().type === "Range";
    if (isBusy) timer = setTimeout(poll, REFRESH_MS);
    else update();
  };
  element.update = update;
  update();
  return element;
}

addEventListener("refresh", () => document.querySelectorAll(".region").forEach((element) => element.update()));
