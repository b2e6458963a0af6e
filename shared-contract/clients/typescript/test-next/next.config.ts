import type { NextConfig } from "next";

const config: NextConfig = {
  output: "standalone",
  outputFileTracingIncludes: { "/*": ["./messaging/contracts/**"] },
};

// Next.js would take the lock file of the parent directory for the root of a workspace.
export default { ...config, outputFileTracingRoot: process.cwd() };
