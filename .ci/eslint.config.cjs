// ESLint's recommended rules. The console runs in a browser, every other script in Node.js.
const js = require("@eslint/js");
const globals = require("globals");

const consoleFiles = ["src/server/admin/console/**"];

module.exports = [
  js.configs.recommended,
  { files: consoleFiles, languageOptions: { globals: globals.browser } },
  { ignores: consoleFiles, languageOptions: { globals: globals.node } },
];
