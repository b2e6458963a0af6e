// xtask/lint.sh selects the files, and runs ESLint from the repository's root.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  // The tests run in Node.js, and pass functions to the page.
  { files: ["**/browser/**"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  { files: ["**/benches/**"], languageOptions: { globals: globals.node } },
  { files: ["**/assets/**"], languageOptions: { sourceType: "script", globals: globals.browser } },
];
