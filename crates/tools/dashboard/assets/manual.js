// Gives the pages of the manual the theme that the viewer has chosen in the dashboard.

import { applyTheme } from './ui/theme.js';

applyTheme();
