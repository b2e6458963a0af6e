/** The Prisma 8 contract of the table of orders. */

import { defineContract, postgres16, postgresDriver } from "@prisma/orm-postgres/contract-builder";

export const contract = defineContract({ requiredCapabilities: [...postgres16, ...postgresDriver] }, ({ field, model, type }) => ({
  models: {
    Order: model("Order", { fields: { id: field.column(type.String()).id(), total: field.column(type.Int()) } }).sql({ table: "orders" }),
  },
}));
