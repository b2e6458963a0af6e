import { db, services } from "../../lib/services";

export async function POST(request: Request): Promise<Response> {
  const { status, text } = await services().inbox.handleWebhook(
    process.env["WEBHOOK_SECRET"]!, request.headers, await request.arrayBuffer(), db, (tx) => [tx.execute("INSERT INTO orders VALUES ('effect', 1)")]);
  return new Response(text, { status });
}
