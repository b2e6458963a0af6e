/** The parts of the application that do not depend on its transaction library. */

import { Controller, HttpCode, HttpException, Param, Post, type Provider, type RawBodyRequest, Req, type Type } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import type { NestExpressApplication } from "@nestjs/platform-express";
import { fromWebhook, Inbox, isPermanentFailure, Outbox, type ReceivedEvent, sqlstate } from "countersign";
import type { Request } from "express";
import { Webhook, WebhookVerificationError } from "standardwebhooks";
import { Column, type DataSourceOptions, Entity, PrimaryColumn, PrimaryGeneratedColumn } from "typeorm";

const SECRET = process.env["WEBHOOK_SECRET"]!;

@Entity("orders")
export class Order {
  @PrimaryColumn("text")
  id!: string;

  @Column("numeric")
  total!: string;
}

@Entity("bills")
export class Bill {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column("text")
  event!: string;
}

@Entity("shipments")
export class Shipment {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column("text")
  event!: string;
}

export interface Placed {
  customer: string;
  total: string;
  lines: { sku: string; quantity: number }[];
}

export abstract class Shop {
  abstract place(id: string, placed: Placed): Promise<void>;
  abstract apply(event: ReceivedEvent): Promise<void>;
}

export const DATABASE: DataSourceOptions = { type: "postgres", url: process.env["DATABASE_URL"], entities: [Order, Bill, Shipment] };

export const MESSAGING: Provider[] = [
  { provide: Outbox, useValue: new Outbox("messaging/contracts") },
  { provide: Inbox, useValue: new Inbox("billing") },
];

@Controller()
export class ShopController {
  constructor(private readonly shop: Shop) {}

  @Post("orders/:id")
  @HttpCode(204)
  async place(@Param("id") id: string): Promise<void> {
    await this.shop.place(id, { customer: "Zoë", total: "19.90", lines: [] });
  }

  @Post("events")
  @HttpCode(204)
  async receive(@Req() request: RawBodyRequest<Request>): Promise<void> {
    try {
      const body = request.rawBody!;
      new Webhook(SECRET).verify(body, request.headers as Record<string, string>);
      await this.shop.apply(fromWebhook(body));
    } catch (error) {
      console.warn(`cannot apply ${request.get("webhook-id")}: ${sqlstate(error) ?? String(error)}`);
      const status = error instanceof WebhookVerificationError ? 401 : isPermanentFailure(error) ? 422 : 500;
      throw new HttpException("the event was not applied", status);
    }
  }
}

export async function serve(AppModule: Type): Promise<void> {
  const app = await NestFactory.create<NestExpressApplication>(AppModule, { rawBody: true });
  app.useBodyParser("json", { limit: "2mb" });

  await app.listen(process.env["PORT"]!, "127.0.0.1");
}
