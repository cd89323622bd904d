// Uses a schema registry with franz-go's pkg/sr: franzsr URLS BROKERS.
//
// For each line of input, it registers a schema of one of the three types and prints the acknowledgement as JSON.
// Then it calls the rest of the API, and produces one record to each of the topics go-avro, go-protobuf and go-json.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

var ctx = context.Background()

type format struct {
	name     string
	kind     sr.SchemaType
	template string // a record with one integer field, whose name and type are left open
	integer  string
	index    []int
	payload  []byte // a record whose field is 21
}

var formats = []format{
	{"avro", sr.TypeAvro, `{"type":"record","name":"R","fields":[{"name":"%[1]s","type":"%[2]s"}]}`, "long", nil, []byte{42}},
	{"protobuf", sr.TypeProtobuf, `syntax = "proto3"; message R { %[2]s %[1]s = 1; }`, "int64", []int{0}, []byte{8, 21}},
	{"json", sr.TypeJSON, `{"type":"object","properties":{"%[1]s":{"type":"%[2]s"}}}`, "integer", nil, []byte(`{"quantity":21}`)},
}

func (f format) schema(field, kind string) sr.Schema {
	return sr.Schema{Schema: fmt.Sprintf(f.template, field, kind), Type: f.kind}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func expect(isTrue bool, what string) {
	if !isTrue {
		log.Panicf("expected %s", what)
	}
}

func status(err error) int {
	var response *sr.ResponseError
	if errors.As(err, &response) {
		return response.StatusCode
	}
	return 0
}

// register retries as an application must, since the client retries only failed connections. A 4xx is fatal.
func register(client *sr.Client, subject string, schema sr.Schema) sr.SubjectSchema {
	for attempt := 0; ; attempt++ {
		created, err := client.CreateSchema(ctx, subject, schema)
		if err == nil || status(err)/100 == 4 || attempt == 600 {
			return must(created, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func main() {
	client := must(sr.NewClient(sr.URLs(strings.Split(os.Args[1], ",")...)))
	for n, input := 0, bufio.NewScanner(os.Stdin); input.Scan(); n++ {
		f, field := formats[n%len(formats)], fmt.Sprintf("go_%d_end", n)
		created := register(client, field, f.schema(field, f.integer))
		fmt.Printf("%s\n", must(json.Marshal(map[string]any{"subject": created.Subject, "id": created.ID, "field": field})))
	}
	producer := must(kgo.NewClient(kgo.SeedBrokers(strings.Split(os.Args[2], ",")...)))
	defer producer.Close()
	for _, f := range formats {
		topic := "go-" + f.name
		created := register(client, topic+"-value", f.schema("quantity", f.integer))
		var serde sr.Serde
		serde.Register(created.ID, f, sr.Index(f.index...), sr.EncodeFn(func(any) ([]byte, error) { return f.payload, nil }))
		must(producer.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: serde.MustEncode(f)}).First())
		manage(client, f, created)
	}
}

func manage(client *sr.Client, f format, created sr.SubjectSchema) {
	subject, changed := created.Subject, f.schema("quantity", "string")
	expect(must(client.SchemaByID(ctx, created.ID)).Type == f.kind, "the type of the schema")
	expect(must(client.LookupSchema(ctx, subject, f.schema("quantity", f.integer))).ID == created.ID, "the same id")
	expect(slices.Contains(must(client.Subjects(ctx)), subject), "the subject in the list")
	verdict := must(client.CheckCompatibility(sr.WithParams(ctx, sr.Verbose), subject, -1, changed))
	expect(!verdict.Is && strings.Contains(verdict.Messages[0], "quantity"), "a reason that names the field")
	_, err := client.CreateSchema(ctx, subject, changed)
	expect(status(err) == 409, "a conflict")
	must(0, client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, subject)[0].Err)
	expect(client.Compatibility(ctx, subject)[0].Level == sr.CompatNone, "the new level")
	expect(register(client, subject, changed).Version == 2, "a second version")
	expect(client.SetMode(ctx, sr.ModeReadOnly, subject)[0].Mode == sr.ModeReadOnly, "the new mode")
	expect(status(client.DeleteSchema(ctx, subject, 2, sr.SoftDelete)) == 422, "no deletion in a read-only subject")
	must(0, client.ResetMode(ctx, subject)[0].Err)
	must(0, client.DeleteSchema(ctx, subject, 2, sr.SoftDelete))
	must(0, client.DeleteSchema(ctx, subject, 2, sr.HardDelete))
	expect(len(must(client.Schemas(ctx, subject))) == 1, "one remaining version")
}
