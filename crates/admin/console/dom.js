// Builds elements. Strings always become text nodes: the console never parses HTML.

const ICONS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  bucket: "M4 6c0-3.5 16-3.5 16 0S4 9.5 4 6l2 13c.5 2.7 11.5 2.7 12 0l2-13",
  node: "M4 4h16v7H4zM4 14h16v6H4zM8 7.5h.01M8 17h.01",
  job: "M12 3a9 9 0 1 0 .01 0M12 7v5l3 2",
  user: "M12 4a4 4 0 1 0 .01 0M4 21c0-8 16-8 16 0",
  key: "M8 11a4.5 4.5 0 1 0 .01 0M11.5 12.5 20 4M17 7l3 3",
  policy: "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6zM9 12l2 2 4-4",
  folder: "M3 5h6l2 3h10v11H3z",
  file: "M6 3h8l5 5v13H6zM14 3v5h5",
  upload: "M12 16V4M7 9l5-5 5 5M4 20h16",
  download: "M12 4v12M7 11l5 5 5-5M4 20h16",
  plus: "M12 5v14M5 12h14",
  check: "M12 3a9 9 0 1 0 .01 0M8 12l3 3 5-6",
  alert: "M12 3l10 18H2zM12 10v4M12 17.5h.01",
  theme: "M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10",
  group: "M9 5a3.5 3.5 0 1 0 .01 0M2 20c0-7 14-7 14 0M16 5a3.5 3.5 0 0 1 0 7M19 15.5c2 1 3 2.5 3 4.5",
  account: "M5 21V3h14v18M3 21h18M9 8h1M14 8h1M9 12h1M14 12h1M12 21v-4",
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  list: "M4 6h.01M9 6h11M4 12h.01M9 12h11M4 18h.01M9 18h11",
  move: "M14 4h6v16h-6M3 12h11M10 8l4 4-4 4",
  bell: "M4 17h16l-2-3V9A6 6 0 0 0 6 9v5zM10 21h4",
  menu: "M4 6h16M4 12h16M4 18h16",
  exit: "M10 4H4v16h6M10 12h11M17 8l4 4-4 4",
};

/** Creates an element from `tag.class.class`, optional attributes, and children. */
export function h(selector, ...content) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  if (classes.length) element.classList.add(...classes);
  return build(element, content);
}

export function svg(tag, ...content) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), content);
}

export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
}

/** Replaces the children. Arrays are flattened; null, undefined and false are skipped. */
export function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter(isPresent));
  return element;
}

/** Like `fill`, but a focused control passes the focus to its successor. */
export function refill(element, ...children) {
  const name = (control) => control.ariaLabel ?? control.textContent;
  const focused = element.contains(document.activeElement) ? name(document.activeElement) : null;
  fill(element, children);
  [...element.querySelectorAll("a, button")].find((next) => name(next) === focused)?.focus({ preventScroll: true });
}

function build(element, content) {
  const attributes = content[0]?.constructor === Object ? content.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (isPresent(value)) element.setAttribute(name, value === true ? "" : value);
  }
  return fill(element, content);
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}
