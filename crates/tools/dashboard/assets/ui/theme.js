// The light and the dark theme. The page follows the system until the viewer chooses the other one.

const STORAGE_KEY = 'kontiki.theme';
const systemIsDark = matchMedia('(prefers-color-scheme: dark)');

export function otherTheme() {
  const isDark = (document.documentElement.dataset.theme || (systemIsDark.matches ? 'dark' : 'light')) === 'dark';
  return isDark ? 'light' : 'dark';
}

export function switchTheme() {
  const theme = otherTheme();
  if ((theme === 'dark') === systemIsDark.matches) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, theme);
  applyTheme();
}

export function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(STORAGE_KEY) ?? '';
}
