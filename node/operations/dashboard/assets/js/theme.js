// Light or dark: the system's choice, unless the user has switched.

const KEY = "rung-theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (systemIsDark.matches ? "dark" : "light");

export const themeName = () => localStorage.getItem(KEY) ?? systemTheme();

export function applyTheme() {
  document.documentElement.dataset.theme = themeName();
}

export function switchTheme() {
  const other = themeName() === "dark" ? "light" : "dark";
  if (other === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, other);
}

export const onSystemTheme = (listener) => systemIsDark.addEventListener("change", listener);

/** A color of `base.css`, for drawing on a canvas. */
export function color(name, opacity = 1) {
  const hex = getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
  return hex + Math.round(opacity * 255).toString(16).padStart(2, "0");
}
