import typescript from "typescript-eslint";

export default [
  // The two countersign files are older than this check.
  { ignores: ["src/countersign.ts", "test/countersign.test.ts", "test/generated", "test-next/.next", "test-next/next-env.d.ts"] },
  ...typescript.configs.recommendedTypeChecked,
  {
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      "@typescript-eslint/no-floating-promises": [
        "error",
        { allowForKnownSafeCalls: [{ from: "package", package: "node:test", name: ["test", "describe"] }] },
      ],
    },
  },
];
