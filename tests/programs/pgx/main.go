// Queries the topics of postgres_node.py with pgx, and prints the results as JSON.
//
// The first argument is the URL. Any others are statements, which are sent as Grafana's PostgreSQL source sends them.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

var ctx = context.Background()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func collect(rows pgx.Rows, _ error) any {
	values, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]any, error) { return row.Values() })
	var reported *pgconn.PgError
	if errors.As(err, &reported) {
		return reported.Code + ": " + reported.Message
	} else if err != nil {
		return err.Error()
	}
	return values
}

func runChecks(pool *pgxpool.Pool) map[string]any {
	results := map[string]any{"ping": pool.Ping(ctx) == nil}
	start := time.UnixMilli(1_700_000_000_000)
	for _, mode := range []pgx.QueryExecMode{
		pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol,
	} {
		results["values, "+mode.String()] = collect(pool.Query(ctx,
			"SELECT _ts, symbol, qty, price, open, _key, [qty, 2], NULL::text FROM trades"+
				" WHERE _ts > $1 AND symbol = $2 AND qty > $3 ORDER BY _ts DESC LIMIT $4", mode, start, "ACME", 1, 1))
		results["lists, "+mode.String()] = collect(pool.Query(ctx,
			"SELECT qty FROM trades WHERE symbol = ANY($1) AND qty = ANY($2) ORDER BY _ts",
			mode, []string{"ACME", `a,"b`}, []int64{1, 2, 3}))
	}
	transaction := must(pool.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly}))
	batch := &pgx.Batch{}
	batch.Queue("SELECT count(*) FROM trades WHERE _ts < $1::timestamptz + $2::interval", start, 2*time.Hour)
	batch.Queue("SELECT sum(qty) FROM trades WHERE open = $1", true)
	sent := transaction.SendBatch(ctx, batch)
	results["batch"] = []any{collect(sent.Query()), collect(sent.Query())}
	results["commit"] = sent.Close() == nil && transaction.Commit(ctx) == nil
	results["write"] = collect(pool.Query(ctx, "DELETE FROM trades"))
	results["unreadable"] = collect(pool.Query(ctx, "SELECT * FROM secret"))
	return results
}

// runSimple returns the rows of a simple query as text, or its error.
func runSimple(pool *pgxpool.Pool, statement string) any {
	connection := must(pool.Acquire(ctx))
	defer connection.Release()
	results, err := connection.Conn().PgConn().Exec(ctx, statement).ReadAll()
	if err != nil {
		return err.Error()
	}
	rows := [][]string{}
	for _, result := range results {
		for _, row := range result.Rows {
			values := []string{}
			for _, value := range row {
				values = append(values, string(value))
			}
			rows = append(rows, values)
		}
	}
	return rows
}

func main() {
	time.Local = time.UTC
	pool := must(pgxpool.New(ctx, os.Args[1]))
	defer pool.Close()
	results := map[string]any{}
	if len(os.Args) == 2 {
		results = runChecks(pool)
	}
	for _, statement := range os.Args[2:] {
		results[statement] = runSimple(pool, statement)
	}
	must(os.Stdout.Write(must(json.Marshal(results))))
}
