/** The application with typeorm-transactional. */

import { Injectable, Module } from "@nestjs/common";
import { InjectRepository, TypeOrmModule } from "@nestjs/typeorm";
import { Inbox, Outbox, type ReceivedEvent } from "countersign";
import { DataSource, Repository } from "typeorm";
import { addTransactionalDataSource, initializeTransactionalContext, StorageDriver, Transactional } from "typeorm-transactional";
import { Bill, DATABASE, MESSAGING, Order, type Placed, serve, Shipment, Shop, ShopController } from "./shop.js";

@Injectable()
class Billing {
  constructor(@InjectRepository(Bill) private readonly bills: Repository<Bill>) {}

  @Transactional()
  async bill(event: ReceivedEvent): Promise<void> {
    await this.bills.insert({ event: event.id });
  }
}

@Injectable()
class TypeOrmShop implements Shop {
  constructor(
    private readonly dataSource: DataSource,
    @InjectRepository(Order) private readonly orders: Repository<Order>,
    @InjectRepository(Shipment) private readonly shipments: Repository<Shipment>,
    private readonly outbox: Outbox,
    private readonly inbox: Inbox,
    private readonly billing: Billing,
  ) {}

  @Transactional()
  async place(id: string, placed: Placed): Promise<void> {
    await this.orders.insert({ id, total: placed.total });
    await this.outbox.append(this.dataSource.manager, "shop.order.placed", id, null, placed);
  }

  @Transactional()
  async apply(event: ReceivedEvent): Promise<void> {
    if (await this.inbox.receive(this.dataSource.manager, event)) {
      await this.billing.bill(event);
      await this.shipments.insert({ event: event.id });
    }
  }
}

@Module({
  imports: [
    TypeOrmModule.forRootAsync({
      useFactory: () => DATABASE,
      dataSourceFactory: () => Promise.resolve(addTransactionalDataSource(new DataSource(DATABASE))),
    }),
    TypeOrmModule.forFeature([Order, Bill, Shipment]),
  ],
  controllers: [ShopController],
  providers: [...MESSAGING, Billing, { provide: Shop, useClass: TypeOrmShop }],
})
class AppModule {}

initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE });
await serve(AppModule);
