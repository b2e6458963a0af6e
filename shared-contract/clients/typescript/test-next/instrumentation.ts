/** Next.js bundles this file apart from the routes, so the services come from another copy of the client than theirs. */
export async function register(): Promise<void> {
  if (process.env.NEXT_RUNTIME === "nodejs") {
    const { db, services } = await import("./lib/services");
    await services().outbox.checkContracts(db);
  }
}
