package test

// The hints that all the libraries share, as fmt prints them.

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"countersign"
)

type hintVector struct {
	Name, Contract, Payload, Body, Hint string
	Prepare                             []string
	Version                             int
	SQLState, Append, Receive           string
	OnlyPrinted                         string `json:"only_printed"`
}

type hintVectors struct {
	Schema                json.RawMessage
	Files                 []string
	Events, Setup, Bodies []hintVector
	MissingDirectory      string `json:"missing_directory"`
}

func readHints() (golden hintVectors, outbox *countersign.Outbox) {
	check(json.Unmarshal(must(os.ReadFile("../../../golden/hints.json")), &golden))
	files := fstest.MapFS{}
	for _, stem := range golden.Files {
		files[stem+".schema.json"] = &fstest.MapFile{Data: golden.Schema}
	}
	return golden, must(countersign.Load(files))
}

// failure returns the error of a call in a transaction that is rolled back.
func failure(db *sql.DB, vector hintVector, call func(*sql.Tx) (any, error)) error {
	tx := must(db.Begin())
	defer tx.Rollback()
	for _, statement := range vector.Prepare {
		must(tx.Exec(statement))
	}
	_, err := call(tx)
	return err
}

func shows(t *testing.T, printed any, hint string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(printed), strings.ReplaceAll(hint, "\n", "; ")) {
		t.Errorf("got %v, want the hint %s", printed, hint)
	}
}

func TestBothDriversExplainARejectedEventAndADatabaseThatIsNotSetUp(t *testing.T) {
	golden, outbox := readHints()
	d, _ := withContract(t)
	for _, driver := range []string{"pgx", "postgres"} {
		db := must(sql.Open(driver, d.url+"?sslmode=disable"))
		defer db.Close()

		for _, vector := range golden.Events {
			payload, version := json.RawMessage(vector.Payload), countersign.Version(vector.Version)
			for _, call := range []func(*sql.Tx) (any, error){
				func(tx *sql.Tx) (any, error) {
					return outbox.AppendSQL(ctx, tx, vector.Contract, "a", 1, payload, version)
				},
				func(tx *sql.Tx) (any, error) {
					return outbox.AppendManySQL(ctx, tx, countersign.NewEvent(vector.Contract, "a", 1, payload, version))
				},
			} {
				var refused *countersign.Refused
				err := failure(db, vector, call)
				if !errors.As(err, &refused) {
					t.Fatal(vector.Name, err)
				}
				equal(t, refused.Hint, vector.Hint)
				shows(t, fmt.Errorf("cannot ship: %w", err), vector.Hint)
				shows(t, fmt.Sprintf("%+v", refused), vector.OnlyPrinted)
			}
		}

		for _, vector := range golden.Setup {
			appended := failure(db, vector, func(tx *sql.Tx) (any, error) {
				return outbox.AppendSQL(ctx, tx, "shop.order.shipped", "a", 1, struct{}{})
			})
			checked := failure(db, vector, func(tx *sql.Tx) (any, error) { return nil, outbox.CheckContractsSQL(ctx, tx) })
			received := failure(db, vector, func(tx *sql.Tx) (any, error) {
				return countersign.Inbox{Consumer: "billing"}.ReceiveSQL(ctx, tx, countersign.Event{ID: "a", Content: []byte("{}")})
			})

			shows(t, appended, vector.Append)
			shows(t, checked, vector.Append)
			shows(t, received, vector.Receive)
			equal(t, countersign.SQLState(appended), vector.SQLState)
		}
	}
}

func TestHintsThatNeedNoDatabase(t *testing.T) {
	golden, _ := readHints()
	for _, vector := range golden.Bodies {
		_, err := countersign.EventFromWebhook([]byte(vector.Body))
		shows(t, err, vector.Hint)
	}

	recording := must(countersign.LoadRecording(os.DirFS("../../../messaging/contracts")))
	_, err := recording.Append(ctx, nil, "shop.order.placed", "a", 1, "{}")
	shows(t, err, "JSON twice; pass JSON text as a json.RawMessage")

	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	_, err = countersign.Load(os.DirFS("missing"))
	equal(t, os.IsNotExist(err), "true")
	shows(t, &logged, golden.MissingDirectory)
}
