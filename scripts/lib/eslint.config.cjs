// ESLint's recommended rules, for programs that run on Node.js and for the dashboard, which runs in a browser.

const js = require('@eslint/js');
const globals = require('globals');

const DASHBOARD = 'crates/tools/dashboard/assets/**';
const PARSE_MARKUP = ['innerHTML', 'outerHTML', 'insertAdjacentHTML', 'setHTMLUnsafe', 'createContextualFragment', 'srcdoc'];

module.exports = [
  js.configs.recommended,
  { ignores: [DASHBOARD], languageOptions: { globals: globals.node } },
  // These tests pass functions to the browser.
  { files: ['tests/dashboard/**'], languageOptions: { globals: globals.browser } },
  {
    files: [`${DASHBOARD}/*.js`],
    languageOptions: { globals: globals.browser },
    rules: {
      eqeqeq: 'error',
      'prefer-const': 'error',
      'no-eval': 'error',
      'no-implied-eval': 'error',
      'no-new-func': 'error',
      'no-restricted-properties': [
        'error',
        ...PARSE_MARKUP.map((property) => ({ property, message: 'Text from the cluster must stay text: use h().' })),
      ],
    },
  },
];
