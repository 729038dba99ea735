// For the console's pages and their tests. Paths are relative to the repository's root, where `cargo xtask console` runs it.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "prefer-const": ["error", { destructuring: "all" }] } },
  { files: ["crates/console/web/**"], languageOptions: { globals: globals.browser } },
  { files: ["testing/console/**"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  { files: ["testing/clients/**"], languageOptions: { globals: globals.node } },
];
