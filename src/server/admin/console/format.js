// Figures and keys as people read them.

const NONE = "–";
const threeDigits = (value) => String(value >= 100 ? Math.round(value) : Number(value.toPrecision(3)));

function scaled(value, step, units) {
  if (!Number.isFinite(value)) return NONE;
  let at = 0;
  for (; value >= 999.5 && at < units.length - 1; at++) value /= step;
  return threeDigits(value) + units[at];
}

export const count = (value) => scaled(value, 1000, ["", " k", " M", " G", " T"]);
export const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
export const micros = (value) => scaled(value, 1000, [" µs", " ms", " s"]);
export const exact = (value) => (Number.isFinite(value) ? value.toLocaleString("en") : NONE);
export const percent = (share) => (Number.isFinite(share) ? `${Number((100 * share).toFixed(1))} %` : NONE);

export function span(seconds) {
  const whole = Math.floor(seconds);
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  if (whole < 86400) return `${Math.floor(whole / 3600)} h ${Math.floor(whole / 60) % 60} min`;
  return `${Math.floor(whole / 86400)} d ${Math.floor(whole / 3600) % 24} h`;
}

// A key is any bytes. The node writes it percent-encoded; people read and type it as text, with \xNN for a byte that
// is no visible character and for the backslash. So no two keys look alike by what they hide.

const escapes = (encoded) => encoded.replace(/%(..)/g, (_, digits) => `\\x${digits.toLowerCase()}`);

/** A percent-encoded key as text. */
export function keyText(encoded) {
  try {
    const hidden = /[\p{C}\\]|(?! )\p{Z}|^ | $/gu;
    return decodeURIComponent(encoded).replace(hidden, (char) => escapes(encodeURIComponent(char)));
  } catch {
    return escapes(encoded.replaceAll("\\", "%5C"));
  }
}

/** Such a text as a parameter of a query. */
export const keyParameter = (text) => encodeURIComponent(text).replace(/%5Cx([0-9a-f]{2})/gi, "%$1");
