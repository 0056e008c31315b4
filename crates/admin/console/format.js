// Formats sizes, counts and times.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const EXACT_DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

export const NONE = "–";

export function bytes(size) {
  if (size === null || size === undefined) return NONE;
  const power = Math.floor(Math.log2(Math.max(size, 1)) / 10);
  return `${Number((size / 1024 ** power).toFixed(power ? 1 : 0))} ${UNITS[power]}`;
}

export function count(number, noun) {
  return `${number.toLocaleString()} ${noun}${number === 1 ? "" : "s"}`;
}

export function date(time, withSeconds = false) {
  return time ? (withSeconds ? EXACT_DATE : DATE).format(new Date(time)) : NONE;
}

/** The value of a `datetime-local` field. */
export function localTime(time, withSeconds = false) {
  return new Date(time - time.getTimezoneOffset() * 60_000).toISOString().slice(0, withSeconds ? 19 : 16);
}

/** A local time to the millisecond, in a form that the command line accepts in every locale. */
export function instant(time) {
  const value = new Date(time);
  return `${localTime(value, true).replace("T", " ")}.${String(value.getMilliseconds()).padStart(3, "0")}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.ceil(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.ceil(seconds / 3600)} h` : `${Math.ceil(seconds / 86400)} days`;
}

export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Splits a comma-separated list. */
export function items(text) {
  return text
    .split(",")
    .map((item) => item.trim())
    .filter(Boolean);
}
