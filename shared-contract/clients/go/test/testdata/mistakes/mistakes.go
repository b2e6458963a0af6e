// Package mistakes does not compile: each marked line has the payload type of another event.
package mistakes

import (
	"context"
	"database/sql"
	"time"

	"countersign"
)

type (
	Placed struct{ Total int }
	Paid   struct{ Method string }
)

var placed = countersign.EventType[Placed]{Contract: "shop.order.placed"}

func ship(context.Context, *sql.Tx, countersign.TypedEvent[Paid]) error { return nil }

func mistakes(ctx context.Context, outbox *countersign.Outbox, due time.Time) {
	placed.Append(ctx, outbox, nil, "a", 1, Placed{})
	placed.Append(ctx, outbox, nil, "a", 1, Paid{})    // wrong
	placed.AppendSQL(ctx, outbox, nil, "a", 1, Paid{}) // wrong
	placed.NewEvent("a", 1, Paid{})                    // wrong

	placed.Schedule(ctx, outbox, nil, due, "a", Paid{})                // wrong
	placed.ScheduleSQL(ctx, outbox, nil, due, "a", Paid{})             // wrong
	placed.ScheduleByKey(ctx, outbox, nil, "key", due, "a", Paid{})    // wrong
	placed.ScheduleByKeySQL(ctx, outbox, nil, "key", due, "a", Paid{}) // wrong

	countersign.On(placed, ship) // wrong
}
