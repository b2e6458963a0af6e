/** The parts of the application that do not depend on its transaction library. */

import { Controller, HttpCode, Param, Post, type Provider, type RawBodyRequest, Req, Res, type Type } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import type { NestExpressApplication } from "@nestjs/platform-express";
import { Inbox, Outbox, type ReceivedEvent } from "countersign";
import type { Request, Response } from "express";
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
  constructor(private readonly shop: Shop, private readonly inbox: Inbox) {}

  @Post("orders/:id")
  @HttpCode(204)
  async place(@Param("id") id: string): Promise<void> {
    await this.shop.place(id, { customer: "Zoë", total: "19.90", lines: [] });
  }

  @Post("events")
  async receive(@Req() request: RawBodyRequest<Request>, @Res() response: Response): Promise<void> {
    const { status, text } = await this.inbox.receiveWebhook(SECRET, request.headers, request.rawBody, (event) => this.shop.apply(event));
    response.status(status).type("text").send(text);
  }
}

export async function serve(AppModule: Type): Promise<void> {
  const app = await NestFactory.create<NestExpressApplication>(AppModule, { rawBody: true });
  app.useBodyParser("json", { limit: "2mb" });

  await app.listen(process.env["PORT"]!, "127.0.0.1");
}
