// An area chart of rates. It stretches to its container, so the labels are HTML and only the lines are SVG.

import { fill, h, svg } from "./dom.js";

const SAMPLE_MS = 5000;
const SPAN_MS_MIN = 60_000;

/** Each series is {name, field, tone}. `round` gives the top of the axis for the highest rate. */
export function chart(samples, series, { format, round }) {
  const end = samples.at(-1)?.at_ms ?? Date.now();
  const start = Math.min(samples[0]?.at_ms ?? end, end - SPAN_MS_MIN);
  const rate = (sample, field) => (sample ? (sample[field] * 1000) / SAMPLE_MS : 0);
  const top = round(Math.max(0, ...series.flatMap(({ field }) => samples.map((sample) => rate(sample, field)))));
  const x = (sample) => (100 * (sample.at_ms - start)) / (end - start);
  const time = (at) => new Date(at).toLocaleTimeString();

  const area = ({ field, tone }) => {
    const line = `M${samples.map((sample) => `${x(sample)},${100 - (100 * rate(sample, field)) / top}`).join("L")}`;
    const below = svg("path", { class: "area", d: `${line}V100H${x(samples[0])}z` });
    return svg("g", { class: tone }, below, svg("path", { class: "line", d: line }));
  };
  const legend = h(".legend");
  const cursor = svg("path", { class: "cursor" });
  const point = (pointed) => {
    const value = (field) => h("strong", format(rate(pointed ?? samples.at(-1), field)));
    const entries = series.map(({ name, field, tone }) => h("span", h(`i.dot.${tone}`), name, value(field)));
    fill(legend, entries, pointed && h("small", time(pointed.at_ms)));
    cursor.setAttribute("d", pointed ? `M${x(pointed)},0V100` : "");
  };
  const onpointermove = ({ clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    point(samples.find((sample) => x(sample) >= (100 * (clientX - left)) / width));
  };
  const plot = svg(
    "svg",
    {
      viewBox: "0 0 100 100",
      preserveAspectRatio: "none",
      "aria-hidden": "true",
      onpointermove,
      onpointerleave: () => point(),
    },
    svg("path", { class: "rule", d: "M0,0H100M0,50H100M0,100H100" }),
    samples.length > 0 && series.map(area).reverse(),
    cursor,
  );
  point();
  const axis = (name, values, label) =>
    h(
      `.${name}`,
      values.map((value) => h("small", label(value))),
    );
  return h(".chart", legend, axis("y", [top, top / 2, 0], format), plot, axis("x", [start, end], time));
}
