/** The application with nestjs-cls. */

import { ClsPluginTransactional, Transactional, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { Inject, Injectable, Module } from "@nestjs/common";
import { TypeOrmModule } from "@nestjs/typeorm";
import { Inbox, Outbox, type ReceivedEvent } from "countersign";
import { ClsModule } from "nestjs-cls";
import { DataSource } from "typeorm";
import { Bill, DATABASE, MESSAGING, Order, type Placed, serve, Shipment, Shop, ShopController } from "./shop.js";

@Injectable()
class Billing {
  constructor(private readonly txHost: TransactionHost<TransactionalAdapterTypeOrm>) {}

  @Transactional()
  async bill(event: ReceivedEvent): Promise<void> {
    await this.txHost.tx.insert(Bill, { event: event.id });
  }
}

@Injectable()
class ClsShop implements Shop {
  constructor(
    private readonly txHost: TransactionHost<TransactionalAdapterTypeOrm>,
    private readonly outbox: Outbox,
    protected readonly inbox: Inbox,
    protected readonly billing: Billing,
  ) {}

  @Transactional()
  async place(id: string, placed: Placed): Promise<void> {
    await this.txHost.tx.insert(Order, { id, total: placed.total });
    await this.outbox.append(this.txHost.tx, "shop.order.placed", id, null, placed);
  }

  @Transactional()
  async apply(event: ReceivedEvent): Promise<void> {
    if (await this.inbox.receive(this.txHost.tx, event)) {
      await this.billing.bill(event);
      await this.txHost.tx.insert(Shipment, { event: event.id });
    }
  }
}

@Injectable()
class HandlingShop extends ClsShop {
  @Inject()
  private readonly dataSource!: DataSource;

  override async apply(event: ReceivedEvent): Promise<void> {
    await this.inbox.handle(this.dataSource, event, async (manager) => {
      await this.billing.bill(event);
      await manager.insert(Shipment, { event: event.id });
    });
  }
}

const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource });

@Module({
  imports: [
    TypeOrmModule.forRoot(DATABASE),
    ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ imports: [TypeOrmModule], adapter })] }),
  ],
  controllers: [ShopController],
  providers: [...MESSAGING, Billing, { provide: Shop, useClass: process.argv.includes("handle") ? HandlingShop : ClsShop }],
})
class AppModule {}

await serve(AppModule);
