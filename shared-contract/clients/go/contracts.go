package countersign

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"path"
	"strings"

	"github.com/jackc/pgx/v5"
)

const (
	checkContracts = "SELECT countersign.check_contracts($1::text::json)"
	maxSearchDepth = 6
)

// ContractMismatch is the error for contracts whose appends the database would reject.
type ContractMismatch struct {
	// Each names a contract version, the cause and the fix.
	Findings []string
}

func (m *ContractMismatch) Error() string {
	return "the contracts do not match the database:\n" + strings.Join(m.Findings, "\n")
}

// RowQuerier is a pool, a connection or a transaction of pgx.
type RowQuerier interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// CheckContracts returns a *ContractMismatch if a contract is not published, has another schema there, or is retired,
// or if there is none. Call it at startup. It changes nothing.
func (o *Outbox) CheckContracts(ctx context.Context, db RowQuerier) error {
	return o.checkContracts(func(hashes string) (findings string, err error) {
		err = db.QueryRow(ctx, checkContracts, hashes).Scan(&findings)
		return findings, err
	})
}

// CheckContractsSQL is [Outbox.CheckContracts] for a *sql.DB, a *sql.Conn or a *sql.Tx.
func (o *Outbox) CheckContractsSQL(ctx context.Context, db SQLTx) error {
	return o.checkContracts(func(hashes string) (string, error) {
		return sqlTransaction{db}.value(ctx, checkContracts, hashes)
	})
}

func (o *Outbox) checkContracts(query func(hashes string) (string, error)) error {
	if o.recorder != nil {
		return nil
	}

	if len(o.schemas) == 0 {
		return &ContractMismatch{[]string{
			"the outbox has no contracts, so every append would fail; check that your build includes the contracts directory"}}
	}

	hashes := map[string]string{}
	for name, schema := range o.schemas {
		hashes[name] = schema.sha256
	}

	text, _ := json.Marshal(hashes) // strings cannot fail
	findings, err := query(string(text))
	if err != nil {
		return fmt.Errorf("cannot check the contracts: %w", explainSetup(err, checkContracts))
	}
	if findings != "" {
		return &ContractMismatch{strings.Split(findings, "\n")}
	}
	return nil
}

// contractsDirectory returns root, or if it has no contracts, the one directory below it that has.
func contractsDirectory(root fs.FS) (fs.FS, error) {
	switch found := searchContracts(root, ".", maxSearchDepth); len(found) {
	case 0:
		return root, nil
	case 1:
		return fs.Sub(root, found[0])
	default:
		return nil, fmt.Errorf("several directories have contracts; pass one of them, with fs.Sub: %s", strings.Join(found, ", "))
	}
}

func searchContracts(root fs.FS, directory string, depth int) (found []string) {
	entries, _ := fs.ReadDir(root, directory) // fails for a file, or an unreadable directory
	for _, entry := range entries {
		if stem, isSchema := strings.CutSuffix(entry.Name(), ending); isSchema && versioned.MatchString(stem) {
			return []string{directory}
		}
	}

	for _, entry := range entries {
		if name := entry.Name(); depth > 0 && !strings.HasPrefix(name, ".") && name != "node_modules" {
			found = append(found, searchContracts(root, path.Join(directory, name), depth-1)...)
		}
	}
	return found
}
