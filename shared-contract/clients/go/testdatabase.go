package countersign

import (
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
)

// PrepareTestDatabase deletes a migrated test database's events and receipts, and publishes the contracts that it
// lacks. Call it as the schema's owner. The first call marks an empty database for tests. It fails on an unmarked
// database that has events or receipts, and on one on which a relay has run. Destinations get default
// settings, because the profile is not read. A receiver passes nil as the contracts.
func PrepareTestDatabase(ctx context.Context, tx pgx.Tx, contracts fs.FS) error {
	return prepareTestDatabase(ctx, pgxTransaction{tx}, contracts)
}

// PrepareTestDatabaseSQL is [PrepareTestDatabase] for database/sql.
func PrepareTestDatabaseSQL(ctx context.Context, tx SQLTx, contracts fs.FS) error {
	return prepareTestDatabase(ctx, sqlTransaction{tx}, contracts)
}

func prepareTestDatabase(ctx context.Context, tx transaction, contracts fs.FS) error {
	if contracts == nil {
		contracts = embed.FS{} // an empty directory
	}

	contracts, err := contractsDirectory(contracts)
	if err != nil {
		return err
	}

	entries, err := fs.ReadDir(contracts, ".")
	if err != nil {
		return err
	}

	files := map[string]string{}
	for _, entry := range entries {
		if name := entry.Name(); strings.HasSuffix(name, ending) || strings.HasSuffix(name, ".toml") {
			text, err := fs.ReadFile(contracts, name)
			if err != nil {
				return err
			}
			if !utf8.Valid(text) {
				return fmt.Errorf("%s: %w", name, errNotUTF8)
			}
			files[name] = string(text)
		}
	}

	text, err := json.Marshal(files)
	if err == nil {
		_, err = tx.query(ctx, "SELECT countersign.prepare_test_database($1::text::json)::text", string(text))
	}
	return err
}
