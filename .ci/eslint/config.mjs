// The lint rules for the scripts that the console and the demo send to browsers.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  {
    languageOptions: {
      // Newer syntax would exclude browsers that can otherwise use the console.
      ecmaVersion: 2020,
      sourceType: "script",
      globals: { ...globals.browser, frames: "off" },
    },
    rules: { "no-unused-vars": ["error", { varsIgnorePattern: "^_" }] },
  },
  { files: ["**/*.mjs"], languageOptions: { sourceType: "module" } },
];
