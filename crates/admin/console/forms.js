// Form fields and modal dialogs.

import { fill, h } from "./dom.js";
import { actions, button, notice, refresh, toast } from "./ui.js";

const labelled = (label, control, hint) => h(".field", h("label", h("span", label), control), hint && h("small", hint));

export function field(label, name, { hint, ...attributes } = {}) {
  return labelled(label, h("input", { name, autocomplete: "off", spellcheck: "false", ...attributes }), hint);
}

/** `options` is a list of [value, text]. */
export function choice(label, name, options, current) {
  const option = ([value, text]) => h("option", { value, selected: value === current }, text);
  return labelled(label, h("select", { name, "aria-label": label }, options.map(option)));
}

export function checkbox(label, name, attributes = {}) {
  return h("label.check", h("input", { type: "checkbox", name, ...attributes }), label);
}

export function editor(label, name, text, attributes = {}) {
  return labelled(label, h("textarea", { name, rows: 16, required: true, spellcheck: "false", ...attributes }, text));
}

export function copyable(label, value) {
  const input = h("input", { value, readonly: true });
  const copy = async () => {
    input.select();
    // The clipboard API needs HTTPS or localhost.
    await (navigator.clipboard?.writeText(value) ?? document.execCommand("copy"));
    fill(control, "Copied");
  };
  const control = button("Copy", copy);
  return h(".copyable", labelled(label, input), control);
}

/** A form that passes its values to `submit`, and shows a failure next to them. */
export function form(content, controls, submit) {
  const errors = h(".errors");
  const onsubmit = async (event) => {
    event.preventDefault();
    if (element.ariaBusy) return;
    element.ariaBusy = "true";
    fill(errors);
    try {
      await submit(Object.fromEntries(new FormData(element)));
    } catch (error) {
      if (element.isConnected) fill(errors, notice(error.message));
      else if (error.name !== "AbortError") toast(error.message, "bad");
    }
    element.ariaBusy = null;
  };
  const element = h("form.stack", { onsubmit }, content, errors, actions(controls));
  return element;
}

/** Shows information. With the style `drawer` it opens at the side. */
export function show(title, content, style = "plain") {
  const dialog = open(
    title,
    style,
    button("Close", () => dialog.close(), { style: "quiet" }),
    h(".stack", content),
  );
  return dialog;
}

/**
 * Asks for input or confirmation, then calls `submit(values, signal)`. Closing the dialog aborts the signal. If `submit`
 * returns a function, that opens the next dialog.
 */
export function ask({ title, content, verb = "Save", danger = false, submit, done }) {
  const closed = new AbortController();
  const controls = [button("Cancel", () => dialog.close()), h(`button.${danger ? "danger" : "primary"}`, verb)];
  const finish = async (values) => {
    const next = await submit(values, closed.signal).finally(refresh);
    dialog.close();
    if (done) toast(done);
    if (typeof next === "function") next();
  };
  const dialog = open(title, "plain", null, form(content, controls, finish));
  dialog.addEventListener("close", () => closed.abort());
}

/** Confirms a destructive act. The focus starts on Cancel. */
export function confirm(verb, subject, consequence, submit) {
  ask({ title: `${verb} ${subject}?`, content: h("p", consequence), verb, danger: true, submit });
}

function open(title, style, control, content) {
  const attributes = { "aria-label": title, onclose: () => dialog.remove() };
  const dialog = h(`dialog.${style}`, attributes, h("header", h("h2", title), control), content);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}
