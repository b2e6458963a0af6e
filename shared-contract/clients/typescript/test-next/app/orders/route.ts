import { Outbox, Refused } from "countersign";
import { db, services } from "../../lib/services";

export function GET(): Response {
  return Response.json({ hasSeveralCopies: !(services().outbox instanceof Outbox) });
}

export async function POST(request: Request): Promise<Response> {
  const payload = await request.text();
  try {
    await db.transaction((tx) => services().outbox.append(tx, "shop.order.placed", "a", null, payload));
    return new Response(null, { status: 201 });
  } catch (error) {
    return new Response(String(error), { status: error instanceof Refused ? 400 : 500 });
  }
}
