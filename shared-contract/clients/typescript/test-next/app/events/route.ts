import { fromWebhook, isPermanentFailure } from "countersign";
import { db, services } from "../../lib/services";

export async function POST(request: Request): Promise<Response> {
  try {
    const event = fromWebhook(await request.text());
    await services().inbox.handle(db, event, (tx) => [tx.execute("INSERT INTO orders VALUES ('effect', 1)")]);
    return new Response(null, { status: 204 });
  } catch (error) {
    return new Response(String(error), { status: isPermanentFailure(error) ? 422 : 500 });
  }
}
